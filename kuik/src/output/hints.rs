//! Makes the commands that messages suggest work for users of the kubectl plugin.
//!
//! Messages say `kuik status`, because cache nodes and reports do not know how this program was called.

use std::sync::OnceLock;

use daemon::runtime::{Failure, one_line};

/// The names of the subcommands. It is set only in the plugin.
static PLUGIN_COMMANDS: OnceLock<Vec<String>> = OnceLock::new();

/// Makes all later messages suggest the subcommands of `program` with `kubectl`.
pub(crate) fn enable(program: &clap::Command) {
    let names = program.get_subcommands().map(|command| command.get_name().to_owned());
    PLUGIN_COMMANDS.get_or_init(|| names.collect());
}

/// Returns a message with the commands that its reader can run.
pub(crate) fn adapted(message: &str) -> String {
    match PLUGIN_COMMANDS.get() {
        Some(commands) => with_kubectl(message, commands),
        None => message.to_owned(),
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
fn with_kubectl(message: &str, commands: &[String]) -> String {
    const PROGRAM: &str = "kuik ";
    let mut parts = message.split(PROGRAM);
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let word = part.split([' ', '\n', ',', ';', '.', ')']).next().unwrap_or_default();
        let begins_word = text.is_empty() || text.ends_with([' ', '\n', '(']);
        if begins_word && !text.ends_with("kubectl ") && word != "up" && commands.iter().any(|name| name == word) {
            text.push_str("kubectl ");
        }
        text.extend([PROGRAM, part]);
    }
    text
}

#[cfg(test)]
mod tests {
    fn with_kubectl(message: &str) -> String {
        let commands = ["check", "finalize-upgrade", "gc", "history", "images", "status", "up"];
        super::with_kubectl(message, &commands.map(String::from))
    }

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
