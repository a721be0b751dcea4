//! oras: copies every platform of an image into an OCI layout.

use std::path::Path;

use anyhow::Result;

use super::{Names, Pulled, read_layout, run};

pub(super) fn pull(names: &Names, store: &Path, image: &str) -> Result<Pulled> {
    let layout = store.join("layout");
    run(names
        .command("oras")
        .args(["copy", "--from-plain-http", "--to-oci-layout", image])
        .arg(format!("{}:image", layout.display())))?;
    read_layout(&layout)
}
