//! crane: pulls every platform of an image into an OCI layout.

use std::path::Path;

use anyhow::Result;

use super::{Names, Pulled, read_layout, run};

pub(super) fn pull(names: &Names, store: &Path, image: &str) -> Result<Pulled> {
    let layout = store.join("layout");
    run(names
        .command("crane")
        .args(["pull", "--insecure", "--format=oci", image])
        .arg(&layout))?;
    read_layout(&layout)
}
