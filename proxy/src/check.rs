//! `kuik-proxy check`: checks over a Unix socket whether the proxy in this container is ready.
//!
//! The proxy is ready if its listeners accept connections and it is not shutting down. The cache nodes do not count,
//! since the proxy pulls from sources without them. A TCP port would not do for this check: during a handover, two
//! proxies share each port.

use std::fs::Permissions;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use daemon::readiness::Readiness;
use daemon::shutdown::{Phase, Shutdown};
use tokio::net::UnixListener;

/// The answer of a proxy that is ready.
const READY: &str = "ready\n";
/// Timeout of a check, like that of a Kubernetes probe. A proxy that takes longer is unhealthy.
const DEADLINE: Duration = Duration::from_secs(1);
/// Maximum size of an answer, which has one line per closed gate.
const ANSWER_BYTES_MAX: u64 = 4096;
/// Pause after a failed `accept`. The cause, such as too many open files, is temporary; an immediate retry would only
/// use CPU.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Reasons why a check failed, or cannot be answered.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// No proxy answers on the socket.
    #[error("no proxy answers at {}", path.display())]
    Unanswered {
        /// Path of the socket.
        path: PathBuf,
        /// Error of the system.
        source: io::Error,
    },
    /// The proxy answered that it is not ready.
    #[error("not ready: {reasons}")]
    NotReady {
        /// One reason per closed gate.
        reasons: String,
    },
    /// The socket cannot be created.
    #[error("listen on {}", path.display())]
    Listen {
        /// Path of the socket.
        path: PathBuf,
        /// Error of the system.
        source: io::Error,
    },
}

/// Checks the proxy behind `socket`; returns `Ok` if it is ready.
///
/// # Errors
/// [`CheckError::Unanswered`], also after a timeout of a second, and [`CheckError::NotReady`].
pub fn query(socket: &Path) -> Result<(), CheckError> {
    let answer = read_answer(socket).map_err(|source| CheckError::Unanswered {
        path: socket.to_owned(),
        source,
    })?;
    if answer == READY {
        return Ok(());
    }
    Err(CheckError::NotReady {
        reasons: answer.trim().replace('\n', ", "),
    })
}

fn read_answer(socket: &Path) -> io::Result<String> {
    let stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(DEADLINE))?;
    let mut answer = String::new();
    stream.take(ANSWER_BYTES_MAX).read_to_string(&mut answer)?;
    Ok(answer)
}

/// Answers checks on `socket` until the end of the shutdown. A socket that an earlier proxy left is replaced.
///
/// # Errors
/// [`CheckError::Listen`].
pub fn serve(socket: &Path, readiness: Readiness, shutdown: &Shutdown) -> Result<(), CheckError> {
    let listen = || {
        match std::fs::remove_file(socket) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let listener = UnixListener::bind(socket)?;
        // The permissions of the directory decide who may connect. The socket itself is open to everybody, because
        // `kuik-proxy mirror` runs as another user.
        std::fs::set_permissions(socket, Permissions::from_mode(0o666))?;
        Ok(listener)
    };
    let listener = listen().map_err(|source| CheckError::Listen {
        path: socket.to_owned(),
        source,
    })?;
    let tasks = shutdown.tasks(Phase::Flush);
    let stop = tasks.stop_token();
    tasks.spawn_critical("check", async move {
        stop.run_until_cancelled(answer_all(&listener, &readiness)).await;
    });
    Ok(())
}

async fn answer_all(listener: &UnixListener, readiness: &Readiness) {
    loop {
        match listener.accept().await {
            // The answer fits into the buffer of a new socket. If the client has disconnected, it needs no answer.
            Ok((stream, _caller)) => drop(stream.try_write(answer(readiness).as_bytes())),
            Err(error) => {
                tracing::warn!(%error, "accept failed on the check socket, retrying");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

fn answer(readiness: &Readiness) -> String {
    match readiness.unready_reasons() {
        reasons if reasons.is_empty() => READY.to_owned(),
        reasons => reasons.join("\n"),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use daemon::shutdown::Cause;

    use super::*;

    async fn checked(socket: &Path) -> Result<(), CheckError> {
        let socket = socket.to_owned();
        tokio::task::spawn_blocking(move || query(&socket)).await.unwrap()
    }

    #[tokio::test]
    async fn check_reports_missing_parts_and_a_shutdown() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("proxy.sock");
        assert_matches!(checked(&socket).await, Err(CheckError::Unanswered { .. }));
        // A crash leaves the socket behind.
        drop(UnixListener::bind(&socket).unwrap());
        assert_matches!(checked(&socket).await, Err(CheckError::Unanswered { .. }));
        let shutdown = Shutdown::new();
        let readiness = Readiness::new(&shutdown);
        let gate = readiness.gate("proxy");
        serve(&socket, readiness, &shutdown).unwrap();
        assert_eq!(
            checked(&socket).await.unwrap_err().to_string(),
            "not ready: proxy: starting"
        );
        gate.open();
        checked(&socket).await.unwrap();
        shutdown.begin(Cause::Signal("SIGTERM"));
        assert_matches!(checked(&socket).await, Err(CheckError::NotReady { .. }));
    }
}
