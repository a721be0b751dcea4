//! The kubectl plugin: `kuik` under the name that makes Kubernetes its default target.

use std::process::ExitCode;

fn main() -> ExitCode {
    daemon::version::set_commit(option_env!("KUIK_COMMIT"));
    kuik::main()
}
