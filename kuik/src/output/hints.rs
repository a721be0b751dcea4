//! Makes the commands that messages suggest work for users of the kubectl plugin.
//!
//! Messages say `kuik status`, because cache nodes and reports do not know how this program was called.

use clap::Subcommand;
use daemon::runtime::{Failure, one_line};

use crate::args::is_kubectl_plugin;
use crate::commands::Command;

/// Returns a message with the commands that its reader can run.
pub(crate) fn adapted(message: &str) -> String {
    if is_kubectl_plugin() {
        with_kubectl(message)
    } else {
        message.to_owned()
    }
}

/// Applies [`adapted`] to the message of a failure.
pub(crate) fn adapted_failure(failure: Failure) -> Failure {
    match failure {
        Failure::BadStart(error) => Failure::bad_start(adapted(&one_line(error.as_ref()))),
        Failure::Failed(error) => Failure::failed(adapted(&one_line(error.as_ref()))),
        Failure::ExitCode(_) => failure,
    }
}

/// Puts `kubectl` before each command except `kuik up`, which is never about Kubernetes.
fn with_kubectl(message: &str) -> String {
    const PROGRAM: &str = "kuik ";
    let mut parts = message.split(PROGRAM);
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let word = part.split([' ', '\n', ',', ';', '.', ')']).next().unwrap_or_default();
        let begins_word = text.is_empty() || text.ends_with([' ', '\n', '(']);
        if begins_word && !text.ends_with("kubectl ") && word != "up" && Command::has_subcommand(word) {
            text.push_str("kubectl ");
        }
        text.extend([PROGRAM, part]);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_commands_get_kubectl() {
        assert_eq!(
            with_kubectl("kuik check says which (see kuik history)\nkuik finalize-upgrade"),
            "kubectl kuik check says which (see kubectl kuik history)\nkubectl kuik finalize-upgrade"
        );
    }

    #[test]
    fn names_and_other_text_stay_unchanged() {
        for text in [
            "run kubectl kuik gc",
            "start one with kuik up",
            "no layers that kuik can read",
            "s3://images/kuik status",
            "kuik  images",
            "kuik status:1",
        ] {
            assert_eq!(with_kubectl(text), text);
        }
    }
}
