//! Formats numbers, tables and advice for the terminal.

use std::fmt::{self, Write};
use std::time::Duration;

pub(crate) use proto::units::size;

use crate::ask::Environment;

/// Rows under a header, each column as wide as its widest cell.
pub(crate) struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new<const N: usize>(header: [&str; N]) -> Self {
        let header = header.map(str::to_owned).to_vec();
        Self { rows: vec![header] }
    }

    pub(crate) fn row<const N: usize>(&mut self, cells: [String; N]) {
        self.rows.push(cells.to_vec());
    }

    fn width(&self, column: usize) -> usize {
        let cells = self.rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for row in &self.rows {
            let mut line = String::new();
            for (column, cell) in row.iter().enumerate() {
                write!(line, "{cell:<width$}  ", width = self.width(column))?;
            }
            writeln!(f, "{}", line.trim_end())?;
        }
        Ok(())
    }
}

/// `42 s`, `3 min`, `5 h`, `2 d`.
pub(crate) fn age(age: Duration) -> String {
    match age.as_secs() {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} d", seconds / 86_400),
    }
}

/// Parts of error messages that a setting for the registry's host can fix.
const HOST_CAUSES: [&str; 4] = ["ca_files", "client_certificate", " url", "`hosts`"];
/// Parts of error messages that credentials can fix.
const CREDENTIALS_CAUSES: [&str; 3] = [
    "no credentials for it",
    "the credentials file has no usable entry",
    // Cache nodes of earlier releases write this.
    "the credentials file has none",
];

/// Returns a line for each kind of setting that the error messages in `causes` name: where to change it.
pub(crate) fn advice(causes: &[&str], environment: Environment) -> Vec<&'static str> {
    let [hosts, credentials] = match environment {
        Environment::Machine => [
            "(change settings below [upstream.hosts.\"HOST\"] in the file of kuik up --config; they apply without a restart)",
            "(to add credentials, name a Docker config.json with credentials_file = \"FILE\" below [upstream] in the file of kuik up --config)",
        ],
        Environment::Kubernetes => [
            "(change settings below upstream.hosts in the values of the chart; CA certificates go into rootCertificateAuthorities)",
            "(to add credentials, name a Secret in the chart's value upstream.credentialsSecret, or give the pod a pull secret)",
        ],
    };
    let is_named = |words: &[&str]| words.iter().any(|word| causes.iter().any(|cause| cause.contains(word)));
    let advice = [(&HOST_CAUSES[..], hosts), (&CREDENTIALS_CAUSES[..], credentials)];
    let advice = advice.into_iter().filter(|(words, _)| is_named(words));
    advice.map(|(_, advice)| advice).collect()
}

/// Returns `failed 2 min ago: registry.corp cannot be reached: ...`. The registry may have recovered since then.
pub(crate) fn failure(cause: &str, failed_ms_ago: Option<u64>) -> String {
    match failed_ms_ago {
        Some(ago) => format!("failed {} ago: {cause}", age(Duration::from_millis(ago))),
        None => cause.to_owned(),
    }
}

/// Returns the algorithm and the first 12 characters: enough to tell digests apart on a screen.
pub(crate) fn short_digest(digest: &str) -> &str {
    const SHOWN: usize = 12;
    let start = digest.find(':').map_or(0, |colon| colon + 1);
    digest.get(..start + SHOWN).unwrap_or(digest)
}

/// Joins the items with commas; returns `-` if there are none.
pub(crate) fn list<T: AsRef<str>>(items: &[T]) -> String {
    if items.is_empty() {
        return "-".to_owned();
    }
    items.iter().map(AsRef::as_ref).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_ages_are_short() {
        assert_eq!(size(0), "0 B");
        assert_eq!(size(1023), "1023 B");
        assert_eq!(size(1536), "1.5 KiB");
        assert_eq!(size(3 << 30), "3.0 GiB");
        assert!(size(u64::MAX).ends_with(" TiB"));
        assert_eq!(age(Duration::from_secs(119)), "119 s");
        assert_eq!(age(Duration::from_secs(7200)), "2 h");
    }

    #[test]
    fn digests_are_cut_after_their_algorithm() {
        assert_eq!(short_digest("sha256:0123456789abcdef"), "sha256:0123456789ab");
        assert_eq!(short_digest("sha256:01"), "sha256:01");
    }

    #[test]
    fn columns_line_up_and_lines_end_without_spaces() {
        let mut table = Table::new(["NODE", "ROLE"]);
        table.row(["node-10".to_owned(), "leader".to_owned()]);
        assert_eq!(table.to_string(), "NODE     ROLE\nnode-10  leader\n");
    }
}
