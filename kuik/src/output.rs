//! Writes to the terminal: results, notes, tables and advice.

pub(crate) mod console;
pub(crate) mod text;
