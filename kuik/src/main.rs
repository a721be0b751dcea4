//! The `kuik` binary.

use std::process::ExitCode;

fn main() -> ExitCode {
    kuik::main()
}
