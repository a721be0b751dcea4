//! skopeo: copies every platform of an image into an OCI layout.

use std::path::Path;

use anyhow::Result;

use super::{Names, Pulled, read_layout, run};

pub(super) fn pull(names: &Names, store: &Path, image: &str) -> Result<Pulled> {
    let layout = store.join("layout");
    run(names
        .command("skopeo")
        .args([
            "copy",
            "--quiet",
            "--all",
            "--preserve-digests",
            "--src-tls-verify=false",
        ])
        .arg(format!("docker://{image}"))
        .arg(format!("oci:{}:image", layout.display())))?;
    read_layout(&layout)
}
