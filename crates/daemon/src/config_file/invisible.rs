//! Points out invisible characters, such as a no-break space, in error messages. Copying from a web page leaves them in
//! a file.

/// Adds the first invisible character in a line of `text` to the `reason` of an error in that line.
pub(super) fn add_to(reason: String, text: &str, line: usize) -> String {
    // The parser accepts a byte order mark at the start.
    let mut lines = text.strip_prefix('\u{feff}').unwrap_or(text).lines();
    let mut characters = lines.nth(line - 1).unwrap_or_default().chars().zip(1..);
    match characters.find_map(|(character, column)| Some((name(character)?, u32::from(character), column))) {
        Some((name, code, column)) => format!("{reason}; column {column} has {name} (U+{code:04X})"),
        None => reason,
    }
}

fn name(character: char) -> Option<&'static str> {
    Some(match character {
        ' ' | '\t' => return None,
        '\u{a0}' | '\u{2007}' | '\u{202f}' => "a non-breaking space",
        '\u{feff}' => "a byte order mark",
        '\u{ad}' => "a soft hyphen",
        '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{fe00}'..='\u{fe0f}' => {
            "an invisible character"
        }
        _ if character.is_control() => "a control character",
        _ if character.is_whitespace() => "an unusual space",
        _ => return None,
    })
}
