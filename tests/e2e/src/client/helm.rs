//! Helm: pulls a chart, whose tag is its version or a range of versions.

use std::path::Path;

use anyhow::{Context, Result};
use oci::Digest;

use super::{Names, Pulled, installed, run};

pub(super) fn pull(names: &Names, store: &Path, chart: &str) -> Result<Pulled> {
    let (repository, version) = chart.rsplit_once(':').context("a chart has a version")?;
    let mut helm = names.command(installed("KUIK_HELM4")?);
    helm.env("HELM_CACHE_HOME", store).env("HELM_CONFIG_HOME", store);
    helm.args([
        "pull",
        "--plain-http",
        "--version",
        version,
        &format!("oci://{repository}"),
    ]);
    let output = run(helm.arg("--destination").arg(store))?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let top = text.lines().find_map(|line| line.strip_prefix("Digest: "));
    let top = top.with_context(|| format!("no digest in {text:?}"))?.to_owned();
    // The version may be a range, so the name of the file is unknown.
    let archives = crate::files_below(store, |name| name.ends_with(".tgz"))?;
    let archive = std::fs::read(archives.first().context("no chart")?).context("read the chart")?;
    let all = [top.clone(), Digest::sha256(&archive).to_string()].into();
    Ok(Pulled { top, all })
}
