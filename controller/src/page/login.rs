//! Reads the page's login from the files of a mounted Secret, and follows their changes.
//!
//! Unlike a certificate, the last good login does not stay in use: a password that was removed must stop working.

use std::path::{Path, PathBuf};
use std::time::Duration;

use daemon::readiness::Gate;
use daemon::reload;
use daemon::task::TaskSet;
use page::{Access, Login};
use tokio::sync::watch;

/// Short compared with the minute in which the kubelet updates the files.
const PERIOD: Duration = Duration::from_secs(2);

/// Returns the access for the login in `directory`. While there is none, `gate` is closed and nobody has access.
pub(super) fn follow(directory: PathBuf, gate: Gate, tasks: &TaskSet) -> Access {
    let (logins, current) = watch::channel(None);
    let check = move || {
        let found = read(&directory);
        if logins.send_replace(Some(found.clone())).as_ref() == Some(&found) {
            return;
        }
        match found {
            Ok(_) => {
                tracing::info!("login loaded");
                gate.open();
            }
            Err(error) => {
                tracing::warn!(error, "no login, refusing all requests");
                gate.close(error);
            }
        }
    };
    check();
    reload::every(PERIOD, "login", tasks, check);
    Access::Login(Box::new(move || current.borrow().clone()?.ok()))
}

fn read(directory: &Path) -> Result<Login, String> {
    Ok(Login {
        username: text(&directory.join("username"))?,
        password: text(&directory.join("password"))?,
    })
}

/// Drops the final line break, which a Secret made from a file often has, and which nobody could type.
fn text(file: &Path) -> Result<String, String> {
    let shown = file.display();
    let bytes = reload::read(file).map_err(|error| format!("cannot read {shown}: {error}"))?;
    let text = String::from_utf8(bytes).map_err(|_| format!("{shown} is not UTF-8"))?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(format!("{shown} is empty")),
        text => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use daemon::readiness::Readiness;
    use daemon::shutdown::{Phase, Shutdown};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn access_and_readiness_follow_the_password() {
        let (directory, shutdown) = (tempfile::tempdir().unwrap(), Shutdown::new());
        let write = |name: &str, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
        let readiness = Readiness::new(&shutdown);
        write("username", "admin");
        let access = follow(
            directory.path().to_owned(),
            readiness.gate("login"),
            shutdown.tasks(Phase::Work),
        );
        let Access::Login(login) = access else {
            panic!("no login is required")
        };
        assert!(login().is_none() && readiness.reason("login").unwrap().contains("password"));
        for (written, expected) in [("one\n", Some("one")), (" two ", Some(" two ")), ("\n", None)] {
            write("password", written);
            tokio::time::sleep(2 * PERIOD).await;
            assert_eq!(login().map(|login| login.password).as_deref(), expected);
            assert_eq!(readiness.is_ready(), expected.is_some());
        }
    }
}
