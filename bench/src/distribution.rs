//! Starts the registry distribution.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use e2e::Process;
use serde_json::{Value, json};

use crate::certificate::Certificate;
use crate::server::{self, Address};

/// Starts distribution with the sections of `settings`, without an access log and with a cache for descriptors.
pub(crate) fn start(
    settings: Value,
    certificate: Option<&Certificate>,
    directory: &Path,
) -> Result<(Process, Address)> {
    let address = Address::free(certificate.is_some());
    Ok((start_at(address, settings, certificate, directory)?, address))
}

/// Does the same as [`start`], at a given address.
pub(crate) fn start_at(
    address: Address,
    mut settings: Value,
    certificate: Option<&Certificate>,
    directory: &Path,
) -> Result<Process> {
    settings["version"] = json!("0.1");
    settings["log"] = json!({ "level": "error", "accesslog": { "disabled": true } });
    settings["storage"]["cache"] = json!({ "blobdescriptor": "inmemory" });
    settings["http"] = json!({ "addr": address.authority() });
    if let Some(Certificate { cert, key, .. }) = certificate {
        settings["http"]["tls"] = json!({ "certificate": cert, "key": key });
    }
    let path = directory.join(format!("distribution-{}.yml", address.port));
    std::fs::write(&path, settings.to_string()).context("write a configuration")?;
    let mut command = Command::new("distribution");
    command.env("OTEL_TRACES_EXPORTER", "none").arg("serve").arg(&path);
    server::start(&mut command, address, &path.with_extension("log"))
}

/// Returns the settings for storage in `directory`.
pub(crate) fn on_disk(directory: &Path) -> Value {
    json!({ "storage": { "filesystem": { "rootdirectory": directory } } })
}
