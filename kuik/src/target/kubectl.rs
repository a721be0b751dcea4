//! Reaches Kubernetes through the caller's own `kubectl`, which supports every way to log in and has the caller's
//! permissions.

use std::io::Write;
use std::process::Stdio;
use std::time::Duration;

use daemon::runtime::Failure;
use reports::{ApiReason, ReportError};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStderr, ChildStdout, Command};
use tokio::time::timeout;

use crate::args::ClusterArguments;

/// Long enough to log in first.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for the rest of the messages after `kubectl` has failed.
const LAST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(1);
/// The length of the end of `kubectl`'s messages that is kept.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// How `kubectl` begins a refusal of the API server. The reason follows.
const REFUSAL: &str = "Error from server (";

#[derive(Debug, thiserror::Error)]
pub(crate) enum KubectlError {
    #[error("kubectl cannot be started: is it in the PATH?")]
    Start(#[source] std::io::Error),
    #[error("kubectl timed out after {TIMEOUT:?}")]
    Timeout,
    #[error("kubectl {verb} failed: {message}")]
    Failed {
        verb: String,
        message: String,
        reason: Option<ApiReason>,
    },
    #[error("unexpected output of kubectl")]
    Form(#[from] serde_json::Error),
}

impl KubectlError {
    fn failed(verb: &str, messages: &str, is_quiet: bool) -> Self {
        // The refusal of an admission webhook can have several lines.
        let refusal = messages.find(REFUSAL).map(|start| messages[start..].trim_end());
        let reason = refusal.and_then(|refusal| refusal[REFUSAL.len()..].split_once(')'));
        Self::Failed {
            verb: verb.to_owned(),
            message: match refusal {
                Some(refusal) => refusal.to_owned(),
                None if is_quiet => last_line(messages).unwrap_or_else(|| "it gave no reason".to_owned()),
                None => "see its message above".to_owned(),
            },
            reason: reason.map(|(reason, _)| ApiReason::of(reason)),
        }
    }

    /// Returns why the API server refused the request, if it did.
    pub(crate) fn reason(&self) -> Option<ApiReason> {
        match self {
            Self::Failed { reason, .. } => *reason,
            _ => None,
        }
    }
}

impl From<KubectlError> for ReportError {
    fn from(error: KubectlError) -> Self {
        Self::with_reason(error.reason().unwrap_or(ApiReason::Other), error)
    }
}

impl From<KubectlError> for Failure {
    fn from(error: KubectlError) -> Self {
        Self::failed(error)
    }
}

#[derive(Deserialize)]
struct List<T> {
    items: Vec<T>,
}

/// `kubectl` for one cluster. A `namespace` of `None` stands for the whole cluster.
#[derive(Clone)]
pub(crate) struct Kubectl {
    pub(crate) arguments: ClusterArguments,
}

impl Kubectl {
    pub(crate) fn new(arguments: &ClusterArguments) -> Self {
        Self {
            arguments: arguments.clone(),
        }
    }

    /// Returns a `kubectl` that keeps off the terminal, and so cannot prompt for a login.
    pub(crate) fn quiet(&self) -> Self {
        let mut quiet = self.clone();
        quiet.arguments.is_quiet = true;
        quiet
    }

    /// Returns the objects that `kubectl get` lists for these `words`.
    pub(crate) async fn list<T: DeserializeOwned>(
        &self,
        namespace: Option<&str>,
        words: &[&str],
    ) -> Result<Vec<T>, KubectlError> {
        let mut words = [&["get"], words].concat();
        words.extend(namespace.is_none().then_some("--all-namespaces"));
        Ok(self.json::<List<T>>(namespace, &words, "").await?.items)
    }

    pub(crate) async fn get<T: DeserializeOwned>(
        &self,
        namespace: Option<&str>,
        kind: &str,
        name: &str,
    ) -> Result<T, KubectlError> {
        self.json(namespace, &["get", kind, name, "--show-managed-fields"], "")
            .await
    }

    /// Returns an object, or `None` if it does not exist.
    pub(crate) async fn find<T: DeserializeOwned>(
        &self,
        namespace: Option<&str>,
        kind: &str,
        name: &str,
    ) -> Result<Option<T>, KubectlError> {
        match self.get(namespace, kind, name).await {
            Err(error) if error.reason() == Some(ApiReason::NotFound) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Creates an object, and returns it as the API server has admitted it.
    pub(crate) async fn create<T: DeserializeOwned>(&self, object: &Value) -> Result<T, KubectlError> {
        self.json(None, &["create", "--filename", "-"], &object.to_string())
            .await
    }

    /// Applies a JSON merge patch to the object that `words` name, and returns the object.
    pub(crate) async fn patch<T: DeserializeOwned>(
        &self,
        namespace: Option<&str>,
        words: &[&str],
        patch: &Value,
    ) -> Result<T, KubectlError> {
        let patch = format!("--patch={patch}");
        self.json(namespace, &[&["patch", "--type=merge", &patch], words].concat(), "")
            .await
    }

    /// Deletes objects, and waits until they are gone. Returns whether any existed.
    pub(crate) async fn delete(&self, namespace: Option<&str>, words: &[&str]) -> Result<bool, KubectlError> {
        let words = [&["delete", "--ignore-not-found", "--output=name"], words].concat();
        Ok(!self.run(namespace, &words).await?.is_empty())
    }

    /// Deletes objects if they exist, and does not wait until they are gone.
    pub(crate) async fn begin_deletion(&self, namespace: &str, words: &[&str]) -> Result<(), KubectlError> {
        self.delete(Some(namespace), &[words, &["--wait=false"]].concat())
            .await
            .map(drop)
    }

    /// Runs `kubectl` with these `words` and returns its output as it comes, until the returned process is dropped.
    pub(crate) fn follow(&self, words: &[&str]) -> std::io::Result<(Child, ChildStdout)> {
        let mut command = self.command();
        command.args(words);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let output = child.stdout.take().expect("standard output is piped");
        Ok((child, output))
    }

    /// Returns the current context of the kubeconfig file; `None` if there is none, as in a pod.
    pub(crate) async fn current_context(&self) -> Option<String> {
        self.run(None, &["config", "current-context"]).await.ok()
    }

    /// Runs `kubectl` with these `words`, and returns its trimmed output.
    pub(crate) async fn run(&self, namespace: Option<&str>, words: &[&str]) -> Result<String, KubectlError> {
        let output = self.output(namespace, words, "").await?;
        Ok(String::from_utf8_lossy(&output).trim().to_owned())
    }

    /// Returns `kubectl` with the flags that select the cluster and the user.
    pub(super) fn command(&self) -> Command {
        let arguments = &self.arguments;
        let mut command = Command::new("kubectl");
        if let Some(context) = &arguments.context {
            command.arg("--context").arg(context);
        }
        if let Some(kubeconfig) = &arguments.kubeconfig {
            command.arg("--kubeconfig").arg(kubeconfig);
        }
        command.args(arguments.as_user.iter().map(|user| format!("--as={user}")));
        command.args(arguments.as_group.iter().map(|group| format!("--as-group={group}")));
        // Otherwise `kubectl` may prompt for a login on the terminal.
        if arguments.is_quiet {
            command.stdin(Stdio::null()).stderr(Stdio::piped());
        }
        command.kill_on_drop(true);
        command
    }

    async fn json<T: DeserializeOwned>(
        &self,
        namespace: Option<&str>,
        words: &[&str],
        input: &str,
    ) -> Result<T, KubectlError> {
        let output = self
            .output(namespace, &[words, &["--output=json"]].concat(), input)
            .await?;
        Ok(serde_json::from_slice(&output)?)
    }

    async fn output(&self, namespace: Option<&str>, words: &[&str], input: &str) -> Result<Vec<u8>, KubectlError> {
        let mut command = self.command();
        command
            .args(words)
            .args(namespace.map(|name| format!("--namespace={name}")));
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        // Without input, `kubectl` keeps the terminal as its standard input, for a login.
        if !input.is_empty() {
            command.stdin(Stdio::piped());
        }
        let mut child = command.spawn().map_err(KubectlError::Start)?;
        let mut stderr = child.stderr.take().expect("standard error is piped");
        let mut messages = Vec::new();
        let running = async {
            if let Some(mut stdin) = child.stdin.take() {
                // If `kubectl` has already exited, its exit status reports the failure.
                stdin.write_all(input.as_bytes()).await.ok();
            }
            let mut exit = std::pin::pin!(child.wait_with_output());
            tokio::select! {
                biased;
                () = self.read_messages(&mut stderr, &mut messages) => exit.await,
                // A browser that a login has started may keep the pipe open.
                output = &mut exit => output,
            }
        };
        let output = timeout(TIMEOUT, running)
            .await
            .map_err(|_elapsed| KubectlError::Timeout)?;
        let output = output.map_err(KubectlError::Start)?;
        if output.status.success() {
            return Ok(output.stdout);
        }
        timeout(LAST_MESSAGE_TIMEOUT, self.read_messages(&mut stderr, &mut messages))
            .await
            .ok();
        Err(KubectlError::failed(
            words.first().unwrap_or(&""),
            &String::from_utf8_lossy(&messages),
            self.arguments.is_quiet,
        ))
    }

    /// Collects messages, and shows prompts and warnings at once. The caller handles or reports a refusal.
    async fn read_messages(&self, stderr: &mut ChildStderr, messages: &mut Vec<u8>) {
        let mut buffer = vec![0; MESSAGE_BYTES_MAX];
        let mut is_shown = !self.arguments.is_quiet;
        while let Ok(length @ 1..) = stderr.read(&mut buffer).await {
            let chunk = &buffer[..length];
            for line in chunk.split_inclusive(|byte| *byte == b'\n') {
                is_shown &= !line.starts_with(REFUSAL.as_bytes());
                if is_shown {
                    std::io::stderr().write_all(line).ok();
                }
            }
            messages.extend(chunk);
            messages.drain(..messages.len().saturating_sub(MESSAGE_BYTES_MAX));
        }
    }
}

/// Returns the last line of a program's error output, without the word that marks it as an error.
pub(crate) fn last_line(text: &str) -> Option<String> {
    let last = text.lines().map(str::trim).rfind(|line| !line.is_empty())?;
    Some(last.trim_start_matches("error: ").to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_comes_from_the_server_and_not_from_a_name_in_the_message() {
        for (messages, expected) in [
            (
                "Warning: old\nError from server (NotFound): pods \"a\" not found\n",
                Some(ApiReason::NotFound),
            ),
            (
                "Error from server (Conflict): the object has been modified",
                Some(ApiReason::Conflict),
            ),
            (
                "Error from server (Forbidden): User \"NotFound\" cannot get",
                Some(ApiReason::Other),
            ),
            ("error: context \"AlreadyExists\" does not exist", None),
        ] {
            assert_eq!(
                KubectlError::failed("get", messages, true).reason(),
                expected,
                "{messages}"
            );
        }
    }
}
