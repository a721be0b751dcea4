//! Opens the web page of a cluster in the ways that users do, and sends requests to its API with `curl`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::names::NAMESPACE;
use crate::recording::Recording;
use crate::{shell, wait};

/// Timeout for the page's address, and for each request. An action may take 50 seconds.
const DEADLINE: Duration = Duration::from_secs(60);

/// The web page, on a loopback address of the cluster's network.
#[derive(Debug)]
pub struct Page<'cluster> {
    cluster: &'cluster Cluster,
    server: Recording,
    url: String,
    /// `user:password` for the next requests.
    pub login: Option<String>,
}

impl<'cluster> Page<'cluster> {
    /// Forwards a port to the page's Deployment or Service, such as `deployment/NAME`.
    ///
    /// # Errors
    /// If `kubectl` prints no address in time.
    pub fn forwarded(cluster: &'cluster Cluster, object: &str) -> Result<Self> {
        let mut command = cluster.access().client("kubectl");
        command.args(["port-forward", "--namespace", NAMESPACE, object, ":80"]);
        Self::of(cluster, Recording::start(command)?)
    }

    /// Runs `kubectl kuik page`.
    ///
    /// # Errors
    /// If it prints no address in time.
    pub fn of_plugin(cluster: &'cluster Cluster) -> Result<Self> {
        let (command, _plugins) = cluster.plugin(&["page", "--listen", "127.0.0.1:0"])?;
        Self::of(cluster, Recording::start(command)?)
    }

    fn of(cluster: &'cluster Cluster, server: Recording) -> Result<Self> {
        let (url, _) = wait::until(DEADLINE, "the address of the page", || {
            let output = server.so_far()?;
            let rest = output.split_once("127.0.0.1:").map(|(_, rest)| rest);
            let port = rest.and_then(|rest| rest.split_once(|c: char| !c.is_ascii_digit()));
            Ok(port.map(|(port, _)| format!("http://127.0.0.1:{port}")))
        })?;
        Ok(Self {
            cluster,
            server,
            url,
            login: None,
        })
    }

    /// Returns the HTTP status of a GET of `path`.
    ///
    /// # Errors
    /// If there is no response.
    pub fn status_of(&self, path: &str) -> Result<u16> {
        Ok(self.request(path, &[])?.0)
    }

    /// Returns a document of the API, such as `images?query=app`.
    ///
    /// # Errors
    /// If the status is not 200.
    pub fn get(&self, document: &str) -> Result<Value> {
        self.call(document, &[])
    }

    /// Performs an action.
    ///
    /// # Errors
    /// If the status is not 200.
    pub fn act(&self, verb: &str, image: &str) -> Result<()> {
        let action = json!({"verb": verb, "image": image}).to_string();
        self.call("actions", &["--header", "X-Kuik: 1", "--json", &action])
            .map(drop)
    }

    /// Stops the command that serves the page, as Ctrl-C does.
    ///
    /// # Errors
    /// If it does not exit in time, or fails.
    pub fn close(self) -> Result<()> {
        self.server.interrupt().map(drop)
    }

    fn call(&self, document: &str, arguments: &[&str]) -> Result<Value> {
        let (status, body) = self.request(&format!("/api/v1/{document}"), arguments)?;
        ensure!(status == 200, "{document}: status {status}: {body}");
        serde_json::from_str(&body).with_context(|| format!("parse {document}"))
    }

    fn request(&self, path: &str, arguments: &[&str]) -> Result<(u16, String)> {
        let mut command = self.cluster.access().with_kubeconfig();
        command.args([
            "curl",
            "--silent",
            "--show-error",
            "--noproxy",
            "*",
            "--write-out",
            "\n%{http_code}",
        ]);
        command.args(self.login.iter().flat_map(|login| ["--user", login]));
        command.args(arguments).arg(format!("{}{path}", self.url));
        let output = shell::output(command, None, DEADLINE)?;
        let (body, status) = output.rsplit_once('\n').context("curl prints the status")?;
        Ok((status.parse()?, body.to_owned()))
    }
}
