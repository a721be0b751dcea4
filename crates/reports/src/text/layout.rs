//! Fits tables and sentences into a terminal.
//!
//! A report's `Display` writes each sentence as one line, and passes its formatter on to its tables. So `{:100}` gives
//! tables of at most 100 columns, and `{:#}` adds the columns of `--output wide`. The caller then [folds](fold_to) the
//! long lines.

use std::fmt::{self, Write};

/// The width that output fits if the terminal's width is unknown.
pub const WIDTH_DEFAULT: usize = 80;
/// Spaces between two columns.
const GAP: usize = 2;
/// Beside a name that is too long for the screen, the other columns keep this width.
const COLUMN_WIDTH_MIN: usize = 20;
/// Spaces before the continuation of a folded line that has no label.
const INDENT: usize = 2;
/// The maximum width of a label at the start of a line, with the spaces after it.
const LABEL_WIDTH_MAX: usize = 14;
/// What precedes a command that a message suggests at its end.
const BEFORE_COMMAND: [&str; 3] = [": kubectl ", ": kuik ", ": helm "];

/// Rows under a header, each column as wide as its widest cell. A column that has only `-` is left out.
pub struct Table {
    rows: Vec<Vec<String>>,
    width_max: usize,
    /// The headers of the columns that only wide output has.
    wide_only: &'static [&'static str],
}

impl Table {
    pub fn new<const N: usize>(header: [&str; N]) -> Self {
        Self {
            rows: vec![header.map(str::to_owned).to_vec()],
            width_max: usize::MAX,
            wide_only: &[],
        }
    }

    /// Creates a table that fits the width of the formatter, or else [`WIDTH_DEFAULT`]. Cells continue on the next line
    /// if needed.
    pub fn folded<const N: usize>(header: [&str; N]) -> Self {
        Self {
            width_max: WIDTH_DEFAULT,
            ..Self::new(header)
        }
    }

    /// Shows the columns with these headers only in wide output.
    pub(crate) fn wide_only(self, wide_only: &'static [&'static str]) -> Self {
        Self { wide_only, ..self }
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
    fn layout(&self, width_max: usize, is_wide: bool) -> Vec<(usize, usize)> {
        let says_something =
            |column: &usize| self.rows.len() == 1 || self.cells(*column).skip(1).any(|cell| cell != "-");
        let is_wanted = |column: &usize| is_wide || !self.wide_only.contains(&self.rows[0][*column].as_str());
        let columns = (0..self.rows[0].len()).filter(says_something).filter(is_wanted);
        let mut layout: Vec<_> = columns.map(|column| (column, widest(self.cells(column)))).collect();
        let widest_words: Vec<usize> = (0..self.rows[0].len())
            .map(|column| widest(self.cells(column).flat_map(words).map(str::trim_end)))
            .collect();
        let excess = |widths: &mut dyn Iterator<Item = usize>| {
            widths
                .map(|width| width + GAP)
                .sum::<usize>()
                .saturating_sub(GAP)
                .saturating_sub(width_max)
        };
        let do_words_fit = excess(&mut layout.iter().map(|(column, _)| widest_words[*column])) == 0;
        for _ in 0..excess(&mut layout.iter().map(|(_, width)| *width)) {
            // If a word has to be split anyway, the short cells need not be.
            let floor = |column: usize| widest_words[column].max(if do_words_fit { 0 } else { COLUMN_WIDTH_MIN });
            let by_slack = |(column, width): &&mut (usize, usize)| (*width > floor(*column), *width);
            if let Some((_, width)) = layout.iter_mut().max_by_key(by_slack) {
                *width = width.saturating_sub(1);
            }
        }
        layout
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let layout = self.layout(f.width().unwrap_or(self.width_max), f.alternate());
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

/// Folds `text` to [`WIDTH_DEFAULT`].
pub fn fold(text: &str) -> String {
    fold_to(text, WIDTH_DEFAULT)
}

/// Returns `text` with its lines of more than `width` characters continued on indented lines. A word is never split, and
/// neither is a command at the end of a line, so that both can be copied.
pub fn fold_to(text: &str, width: usize) -> String {
    text.lines().map(|line| fold_line(line, width) + "\n").collect()
}

fn fold_line(line: &str, width: usize) -> String {
    if line.chars().count() <= width || line.trim_start().starts_with("kubectl ") {
        return line.to_owned();
    }
    let colon = BEFORE_COMMAND.iter().filter_map(|start| line.find(start)).min();
    let (sentence, command) = line.split_at(colon.map_or(line.len(), |colon| colon + ": ".len()));
    let indent = label_width(line).unwrap_or(INDENT);
    let (mut folded, mut column) = (String::new(), 0);
    for word in sentence.split_inclusive(' ').chain([command]) {
        let length = word.trim_end().chars().count();
        if length > 0 && column > indent && column + length > width {
            folded = format!("{}\n{:indent$}", folded.trim_end(), "");
            column = indent;
        }
        folded.push_str(word);
        column += word.chars().count();
    }
    folded
}

/// Returns the column in which the text after a label begins, as 14 for `replicas      12 of 12 made`.
fn label_width(line: &str) -> Option<usize> {
    let (_, text) = line.split_once("  ")?;
    Some(line.len() - text.trim_start().len()).filter(|width| *width <= LABEL_WIDTH_MAX)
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
            // The name of an image breaks best after a slash.
            let end = line[..at].rfind('/').map_or(at, |slash| slash + 1);
            lines.push(line.drain(..end).collect());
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

#[cfg(test)]
mod tests {
    use super::*;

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
    fn long_cells_fit_a_terminal_and_lose_nothing() {
        for (n_letters, is_name_whole) in [(50, true), (300, false)] {
            let (name, state) = ("ü".repeat(n_letters), "complete, desired,private ".repeat(4));
            let mut table = Table::folded(["NAME", "STATE"]);
            table.row([name.clone(), state]);
            let text = table.to_string();
            assert!(widest(text.lines()) <= WIDTH_DEFAULT, "{text}");
            assert_eq!(
                (text.matches('ü').count(), text.matches("desired").count()),
                (n_letters, 4)
            );
            assert_eq!(text.contains(&name), is_name_whole, "{text}");
        }
    }

    #[test]
    fn long_name_does_not_squeeze_the_short_cells() {
        let mut table = Table::folded(["NAME", "SIZE", "STATE"]);
        table.row(["a/".repeat(50), "4.0 MiB".to_owned(), "not cached, pinned".to_owned()]);
        assert!(table.to_string().contains("4.0 MiB  not cached, pinned\n"), "{table}");
    }

    #[test]
    fn formatter_chooses_the_width_and_the_columns() {
        let mut table = Table::folded(["NAME", "PID"]).wide_only(&["PID"]);
        table.row(["a.test/team/app", "7"].map(str::to_owned));
        assert_eq!(format!("{table:13}"), "NAME\na.test/team/\napp\n");
        assert_eq!(format!("{table:#}"), "NAME             PID\na.test/team/app  7\n");
    }

    #[test]
    fn folded_lines_continue_below_their_text_and_keep_words_and_commands_whole() {
        for (line, folded) in [
            ("disks  one two three four", "disks  one two three\n       four\n"),
            ("one two three four five", "one two three four\n  five\n"),
            ("see a.test/a/very/long/name", "see\n  a.test/a/very/long/name\n"),
            ("to list: kuik images --only x", "to list:\n  kuik images --only x\n"),
            ("  kubectl set image a b c", "  kubectl set image a b c\n"),
        ] {
            assert_eq!(fold_to(line, 20), folded);
        }
    }
}
