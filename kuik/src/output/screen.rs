//! Lays out the text of a report for its reader's screen.

use std::fmt::Display;
use std::io::{self, IsTerminal};

use reports::text::{WIDTH_DEFAULT, fold_to};

use super::hints;

/// On a narrower screen, a table would have only a few letters in each column.
const WIDTH_MIN: u16 = 40;

/// Returns the text with its tables and sentences fitted to the width of the screen.
pub(crate) fn fitted(document: &impl Display) -> String {
    let width = width();
    fold_to(&hints::adapted(&format!("{document:width$}")), width)
}

/// Returns the text with all columns, and with one line for each row and each sentence.
pub(crate) fn wide(document: &impl Display) -> String {
    hints::adapted(&format!("{document:#0$}", usize::from(u16::MAX)))
}

/// Returns the width that `COLUMNS` names, or else the width of the terminal, if standard output is one.
fn width() -> usize {
    let named = std::env::var("COLUMNS").ok().and_then(|columns| columns.parse().ok());
    let of_terminal = || {
        io::stdout()
            .is_terminal()
            .then(ratatui::crossterm::terminal::size)?
            .ok()
    };
    let known = named.or_else(|| of_terminal().map(|(columns, _)| columns));
    match known {
        Some(columns @ 1..) => columns.max(WIDTH_MIN).into(),
        _ => WIDTH_DEFAULT,
    }
}
