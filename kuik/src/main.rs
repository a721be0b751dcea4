//! The `kuik` binary.

use std::process::ExitCode;

fn main() -> ExitCode {
    daemon::version::set_commit(option_env!("KUIK_COMMIT"));
    kuik::main()
}
