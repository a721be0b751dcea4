//! The command `fsck`: checks the replicated state of a stopped node for corruption.

use std::error::Error;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use raft::{FsckError, StateReport};

/// Exit code: the state is corrupt.
const CORRUPT: u8 = 1;
/// Exit code: the state could not be checked.
const NOT_CHECKED: u8 = 2;

/// Checks the state in the data directory, and prints what is wrong with it.
pub(crate) fn run(data: &Path) -> ExitCode {
    let (code, text) = report(&raft::fsck(data));
    match io::stdout().write_all(text.as_bytes()) {
        Ok(()) => ExitCode::from(code),
        Err(_) => ExitCode::from(NOT_CHECKED),
    }
}

fn report(result: &Result<StateReport, FsckError>) -> (u8, String) {
    match result {
        Ok(report) if report.findings.is_empty() => (0, format!("the state at entry {} is good\n", report.index)),
        Ok(report) => {
            let findings: String = report.findings.iter().map(|finding| format!("{finding}\n")).collect();
            let text = format!(
                "{findings}the state at entry {} is corrupt: if other nodes are healthy, give this one an empty disk, \
                 and it copies their state\n",
                report.index
            );
            (CORRUPT, text)
        }
        Err(error) => {
            let causes = std::iter::successors(error.source(), |cause: &&dyn Error| (*cause).source());
            let causes: String = causes.map(|cause| format!(": {cause}")).collect();
            (NOT_CHECKED, format!("{error}{causes}\n"))
        }
    }
}

#[cfg(test)]
mod tests {
    use meta::StateHash;
    use raft::Finding;

    use super::*;

    #[test]
    fn findings_are_printed_and_exit_with_1() {
        let hash = Finding::Hash {
            recorded: StateHash::EMPTY,
            computed: StateHash::from_bytes([1; 16]),
        };
        let state = StateReport {
            index: 7,
            findings: vec![hash],
        };
        let (code, text) = report(&Ok(state));
        assert_eq!(code, CORRUPT);
        assert!(text.starts_with("state hash: 0000"), "{text}");
        assert!(text.contains("the state at entry 7 is corrupt"), "{text}");
    }
}
