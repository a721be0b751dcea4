//! Sizes and durations, as people read and write them.

use std::time::Duration;

/// Formats a number of bytes, such as `1.5 GiB`.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut unit = 0;
    let mut tenths = bytes.saturating_mul(10);
    while tenths >= 10 * 1024 && unit + 1 < UNITS.len() {
        tenths /= 1024;
        unit += 1;
    }
    if unit == 0 {
        return format!("{bytes} B");
    }
    format!("{}.{} {}", tenths / 10, tenths % 10, UNITS[unit])
}

/// Parses a duration of kuik's flags and settings: whole numbers of `s`, `m`, `h` or `d`, such as `1h30m` or `1d 12h`.
pub fn parse_duration(text: &str) -> Option<Duration> {
    const UNITS: [(&str, f64); 4] = [("s", 1.0), ("m", 60.0), ("h", 3600.0), ("d", 86_400.0)];
    sum(text, &UNITS).filter(|_| !text.contains('.'))
}

/// Formats whole seconds so that [`parse_duration`] reads them: `36h` becomes `1d12h`.
pub fn duration(seconds: u64) -> String {
    let parts = [
        (seconds / 86_400, "d"),
        (seconds / 3600 % 24, "h"),
        (seconds / 60 % 60, "m"),
        (seconds % 60, "s"),
    ];
    let shown = parts
        .iter()
        .filter(|(number, unit)| *number > 0 || (seconds == 0 && *unit == "s"));
    shown.map(|(number, unit)| number.to_string() + unit).collect()
}

/// Parses a duration in Go's format, which Kubernetes objects use: `1h30m`, `1.5h`, `500ms`. It has no days or spaces.
pub fn parse_go_duration(text: &str) -> Option<Duration> {
    const UNITS: [(&str, f64); 7] = [
        ("ns", 1e-9),
        ("us", 1e-6),
        ("µs", 1e-6),
        ("ms", 1e-3),
        ("s", 1.0),
        ("m", 60.0),
        ("h", 3600.0),
    ];
    sum(text, &UNITS).filter(|_| !text.contains(char::is_whitespace))
}

/// Adds up numbers that are each followed by a unit. `units` has the length of each unit in seconds.
fn sum(text: &str, units: &[(&str, f64)]) -> Option<Duration> {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let (mut rest, mut total) = (text.trim(), Duration::ZERO);
    loop {
        let (number, tail) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        let (_, seconds) = units.iter().find(|(name, _)| *name == unit.trim())?;
        let part = Duration::try_from_secs_f64(number.parse::<f64>().ok()? * seconds).ok()?;
        total = total.checked_add(part)?;
        if tail.is_empty() {
            return Some(total);
        }
        rest = tail;
    }
}
