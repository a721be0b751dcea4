//! Generates the tables in the Helm chart's README from its values.

mod readme;
mod values;

use std::path::PathBuf;

use anyhow::{Context, Result, bail};

use crate::workspace::workspace_root;

/// Checks that the chart's README is up to date with its values.
///
/// # Errors
/// If it is not; names the command that updates it.
pub(crate) fn check() -> Result<()> {
    let (written, made) = readme()?;
    if written != made {
        bail!("charts/kube-image-keeper/README.md is out of date with its values: run cargo xtask chart-readme");
    }
    Ok(())
}

/// Updates the chart's README.
///
/// # Errors
/// If a file cannot be read or written.
pub(crate) fn write_readme() -> Result<()> {
    let (_, made) = readme()?;
    let path = directory().join("README.md");
    std::fs::write(&path, made).with_context(|| format!("write {}", path.display()))
}

/// Returns the README as it is and as it should be.
fn readme() -> Result<(String, String)> {
    let written = read("README.md")?;
    let values = values::parse(&read("values.yaml")?)?;
    let made = readme::render(&written, &values, &read("templates/_warnings.tpl")?)?;
    Ok((written, made))
}

fn read(name: &str) -> Result<String> {
    let path = directory().join(name);
    std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))
}

fn directory() -> PathBuf {
    workspace_root().join("charts/kube-image-keeper")
}
