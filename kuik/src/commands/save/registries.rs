//! The settings with which `kuik save` reaches registries: those of `--config`, and the logins of Docker or podman.

use std::collections::BTreeSet;
use std::env;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use daemon::runtime::Failure;
use daemon::{config_file, small_file};
use oci::{ImageReference, SourceHost, rewritten};
use serde::Deserialize;
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::timeout;
use transfer::Registries;
use upstream::{Credential, RawHostRule, RawUpstreamConfig, RegistryClient};

/// A credential helper may ask for the password of a key chain.
const HELPER_TIMEOUT: Duration = Duration::from_secs(60);
/// The name under which Docker keeps the login for Docker Hub.
const DOCKER_HUB: &str = "https://index.docker.io/v1/";

/// Any configuration file of kuik.
#[derive(Deserialize)]
struct Settings {
    upstream: RawUpstreamConfig,
}

pub(super) async fn connect(
    images: &[ImageReference],
    from: Option<&str>,
    file: Option<&Path>,
) -> Result<Registries, Failure> {
    let mut settings = RawUpstreamConfig::default();
    if let Some(file) = file {
        settings = config_file::read::<Settings>(file)
            .map_err(Failure::bad_start)?
            .upstream;
        settings.relative_to(file);
    }
    let no_url = || Failure::bad_start("--from takes a URL without a path, such as http://127.0.0.1:5000");
    let only = from
        .map(|url| RawUpstreamConfig::host_of(url).ok_or_else(no_url))
        .transpose()?;
    let hosts: BTreeSet<&SourceHost> = images
        .iter()
        .map(|image| only.as_ref().unwrap_or(&image.repository.host))
        .collect();
    for host in &hosts {
        if let Some(url) = from.filter(|url| url.contains("://")) {
            settings.rule_mut(host).url = Some(url.to_owned());
        } else if rewritten::is_on_node(host.host()) && *settings.rule_mut(host) == RawHostRule::default() {
            settings.rule_mut(host).url = Some(format!("http://{host}"));
        }
    }
    settings.credentials_file = settings.credentials_file.or_else(login_file);
    let mut config = settings.load().map_err(Failure::bad_start)?;
    config
        .warnings
        .iter()
        .for_each(|warning| eprintln!("warning: {warning}"));
    let logins = settings
        .credentials_file
        .and_then(|file| serde_json::from_slice(&small_file::read(&file).ok()?).ok());
    let logins: Value = logins.unwrap_or_default();
    for host in hosts {
        if let Ok(Some(credential)) = timeout(HELPER_TIMEOUT, ask_helper(&logins, host)).await {
            config.credentials.add(host.clone(), "", credential);
        }
    }
    let client = RegistryClient::of(config);
    Ok(Registries { client, only })
}

fn login_file() -> Option<PathBuf> {
    let variable = |name| env::var_os(name).map(PathBuf::from);
    let docker = variable("DOCKER_CONFIG").or_else(|| Some(env::home_dir()?.join(".docker")));
    let files = [
        variable("REGISTRY_AUTH_FILE"),
        docker.map(|directory| directory.join("config.json")),
        variable("XDG_RUNTIME_DIR").map(|directory| directory.join("containers/auth.json")),
    ];
    files.into_iter().flatten().find(|file| file.is_file())
}

/// Docker Desktop and the clouds' tools keep their logins in a credential helper.
async fn ask_helper(logins: &Value, host: &SourceHost) -> Option<Credential> {
    let server = if host.is_docker_hub() {
        DOCKER_HUB
    } else {
        host.as_str()
    };
    let helper = logins["credHelpers"][server]
        .as_str()
        .or(logins["credsStore"].as_str())?;
    let mut command = Command::new(format!("docker-credential-{helper}"));
    command
        .arg("get")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    let mut child = command.spawn().ok()?;
    child.stdin.take()?.write_all(server.as_bytes()).await.ok()?;
    let answer: Value = serde_json::from_slice(&child.wait_with_output().await.ok()?.stdout).ok()?;
    let password = answer["Secret"]
        .as_str()
        .filter(|secret| !secret.is_empty())?
        .to_owned();
    Some(match answer["Username"].as_str()?.to_owned() {
        username if username == "<token>" => Credential::IdentityToken(password),
        username => Credential::Basic { username, password },
    })
}
