//! Formats numbers, tables and advice for the terminal.

use std::fmt::{self, Write};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use proto::report::FailureKind;
pub use proto::units::size;
use serde::Serialize;

pub(crate) const SAVE_ONLY_COPIES: &str = "keep only copies in a file: kuik save --cached --only only-copy -o FILE";

/// The width of a terminal that output should fit.
pub(crate) const WIDTH_MAX: usize = 120;
/// Spaces between two columns.
const GAP: usize = 2;
/// Spaces before the continuation of a folded line.
const INDENT: usize = 9;

/// Rows under a header, each column as wide as its widest cell. A column that has only `-` is left out.
pub struct Table {
    rows: Vec<Vec<String>>,
    width_max: usize,
}

impl Table {
    pub fn new<const N: usize>(header: [&str; N]) -> Self {
        Self {
            rows: vec![header.map(str::to_owned).to_vec()],
            width_max: usize::MAX,
        }
    }

    /// Creates a table that fits a terminal: cells continue on the next line if needed.
    pub fn folded<const N: usize>(header: [&str; N]) -> Self {
        Self::new(header).within(WIDTH_MAX)
    }

    pub(crate) fn within(self, width_max: usize) -> Self {
        Self { width_max, ..self }
    }

    pub fn row<const N: usize>(&mut self, cells: [String; N]) {
        self.rows.push(cells.to_vec());
    }

    fn cells(&self, column: usize) -> impl Iterator<Item = &str> {
        self.rows
            .iter()
            .filter_map(move |row| row.get(column))
            .map(String::as_str)
    }

    /// Returns the columns to print, each with its width.
    fn layout(&self) -> Vec<(usize, usize)> {
        let says_something =
            |column: &usize| self.rows.len() == 1 || self.cells(*column).skip(1).any(|cell| cell != "-");
        let columns = (0..self.rows[0].len()).filter(says_something);
        let mut layout: Vec<_> = columns.map(|column| (column, widest(self.cells(column)))).collect();
        let widest_words: Vec<usize> = (0..self.rows[0].len())
            .map(|column| widest(self.cells(column).flat_map(words).map(str::trim_end)))
            .collect();
        let total = layout.iter().map(|(_, width)| width + GAP).sum::<usize>();
        for _ in 0..total.saturating_sub(GAP).saturating_sub(self.width_max) {
            // Narrow a column below its widest word only as a last resort.
            let by_slack = |(column, width): &&mut (usize, usize)| (*width > widest_words[*column], *width);
            if let Some((_, width)) = layout.iter_mut().max_by_key(by_slack) {
                *width = width.saturating_sub(1);
            }
        }
        layout
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let layout = self.layout();
        for row in &self.rows {
            let cells: Vec<_> = layout
                .iter()
                .map(|&(column, width)| (wrap(&row[column], width), width))
                .collect();
            for at in 0..cells.iter().map(|(lines, _)| lines.len()).max().unwrap_or(0) {
                let mut line = String::new();
                for (lines, width) in &cells {
                    write!(line, "{:<1$}", lines.get(at).map_or("", String::as_str), width + GAP)?;
                }
                writeln!(f, "{}", line.trim_end())?;
            }
        }
        Ok(())
    }
}

/// Returns `text` with its long lines continued on indented ones, so that it fits a terminal.
pub fn fold(text: &str) -> String {
    fold_to(text, WIDTH_MAX)
}

pub(crate) fn fold_to(text: &str, width: usize) -> String {
    let fold_line = |line: &str| {
        if line.chars().count() > width {
            wrap(line, width.saturating_sub(INDENT)).join(&format!("\n{:INDENT$}", "")) + "\n"
        } else {
            format!("{line}\n")
        }
    };
    text.lines().map(fold_line).collect()
}

/// Splits `text` into lines of at most `width` characters, between words if possible.
pub fn wrap(text: &str, width: usize) -> Vec<String> {
    let (mut lines, mut line) = (Vec::new(), String::new());
    for word in words(text) {
        if !line.is_empty() && line.chars().count() + word.trim_end().chars().count() > width {
            lines.push(std::mem::take(&mut line).trim_end().to_owned());
        }
        line.push_str(word);
        while let Some((at, _)) = line.trim_end().char_indices().nth(width.max(1)) {
            lines.push(line.drain(..at).collect());
        }
    }
    lines.push(line.trim_end().to_owned());
    lines
}

/// Splits `text` after each space and each comma.
fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split_inclusive([' ', ','])
}

fn widest<'a>(texts: impl Iterator<Item = &'a str>) -> usize {
    texts.map(|text| text.chars().count()).max().unwrap_or(0)
}

/// `42 s`, `3 min`, `5 h`, `2 d`.
pub fn age(age: Duration) -> String {
    match age.as_secs() {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} d", seconds / 86_400),
    }
}

/// Returns the [`age`] of a time in milliseconds since 1970. A time in the future is shown as now.
pub fn since(at_ms: u64) -> String {
    age(Duration::from_millis(now_ms().saturating_sub(at_ms)))
}

/// Returns the milliseconds since 1970.
pub fn now_ms() -> u64 {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)
}

/// `1 pod`, `3 pods`.
pub fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Advice for a cluster without a quorum. Only `kuik recover` can tell a lost disk from a node that is stopped.
pub const RECOVER_ADVICE: &str = "if a majority of the disks is lost, run kuik recover";

/// Returns advice on where to change the settings that fix failures of these kinds, one line per kind.
pub fn advice(kinds: &[FailureKind], environment: Environment) -> Vec<&'static str> {
    let [hosts, credentials] = match environment {
        Environment::Machine => [
            "(change settings below [upstream.hosts.\"HOST\"] in the file of kuik up --config; they apply without a restart)",
            "(to add credentials, name a Docker config.json with credentials_file = \"FILE\" below [upstream] in the file of kuik up --config)",
        ],
        Environment::Kubernetes => [
            "(change settings below upstream.hosts in the values of the chart; CA certificates go into rootCertificateAuthorities)",
            "(to add credentials, name a Secret in the chart's value upstream.credentialsSecret, add a rule to access.rules, or give the pod a pull secret)",
        ],
    };
    let advice = [
        (FailureKind::HostSettings, hosts),
        (FailureKind::MissingCredentials, credentials),
    ];
    let advice = advice.into_iter().filter(|(kind, _)| kinds.contains(kind));
    advice.map(|(_, advice)| advice).collect()
}

/// Returns `failed 2 min ago: registry.corp cannot be reached: ...`. The registry may have recovered since then.
pub fn failure(cause: &str, failed_ms_ago: Option<u64>) -> String {
    match failed_ms_ago {
        Some(ago) => format!("failed {} ago: {cause}", age(Duration::from_millis(ago))),
        None => cause.to_owned(),
    }
}

/// Returns the algorithm and the first 12 characters: enough to tell digests apart on a screen.
pub fn short_digest(digest: &str) -> &str {
    const SHOWN: usize = 12;
    let start = digest.find(':').map_or(0, |colon| colon + 1);
    digest.get(..start + SHOWN).unwrap_or(digest)
}

/// The name of the object store in reports and JSON, where it stands beside the names of nodes.
pub const OBJECT_STORE: &str = "store";

/// Returns the name of a blob's source for people.
pub fn source_name(source: &str) -> &str {
    match source {
        OBJECT_STORE => "object store",
        "parent" => "parent cache",
        "upstream" => "source registry",
        node => node,
    }
}

/// Joins the items with commas; returns `-` if there are none.
pub fn list<T: AsRef<str>>(items: &[T]) -> String {
    if items.is_empty() {
        return "-".to_owned();
    }
    items.iter().map(AsRef::as_ref).collect::<Vec<_>>().join(",")
}

/// Where the cluster runs, which decides what advice is given.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Environment {
    /// Processes of `kuik up`.
    #[default]
    Machine,
    /// Pods of the chart.
    Kubernetes,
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

    #[test]
    fn column_without_any_value_is_left_out() {
        let mut table = Table::new(["NODE", "PID", "ROLE"]);
        table.row(["node-0", "-", "leader"].map(str::to_owned));
        table.row(["node-1", "-", "-"].map(str::to_owned));
        assert_eq!(table.to_string(), "NODE    ROLE\nnode-0  leader\nnode-1  -\n");
    }

    #[test]
    fn long_cells_and_lines_fit_a_terminal_and_lose_nothing() {
        for (n_letters, is_name_whole) in [(90, true), (300, false)] {
            let (name, state) = ("ü".repeat(n_letters), "complete, desired,private ".repeat(4));
            let mut table = Table::folded(["NAME", "STATE"]);
            table.row([name.clone(), state.clone()]);
            for text in [table.to_string(), fold(&format!("{name} {state}"))] {
                assert!(widest(text.lines()) <= WIDTH_MAX, "{text}");
                assert_eq!(
                    (text.matches('ü').count(), text.matches("desired").count()),
                    (n_letters, 4)
                );
                assert_eq!(text.contains(&name), is_name_whole, "{text}");
            }
        }
    }
}
