//! Reads `values.yaml` as a list of values, each with the `# --` comment above it.
//!
//! It only supports the YAML that the file uses: maps with an indentation of two spaces, and all other values on the
//! line of their key.

use anyhow::{Result, bail};

/// One value of the chart.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Value {
    /// The keys of the value, with dots between them.
    pub(crate) path: String,
    /// The default as it is in the file; empty for an alias.
    pub(crate) default: String,
    /// The comment above the value.
    pub(crate) description: String,
}

/// Returns the values in the order of the file.
///
/// # Errors
/// If a value has no comment, or a map has one: only the values in a map have comments.
pub(crate) fn parse(text: &str) -> Result<Vec<Value>> {
    let mut values = Vec::new();
    let mut path: Vec<&str> = Vec::new();
    let mut description: Option<&str> = None;
    for (number, line) in (1..).zip(text.lines()) {
        let content = line.trim_start();
        if let Some(comment) = content.strip_prefix("# -- ") {
            description = Some(comment);
        }
        if content.is_empty() || content.starts_with('#') {
            continue;
        }
        let Some((key, default)) = content.split_once(':') else {
            bail!("values.yaml line {number}: neither a comment nor a key");
        };
        path.truncate((line.len() - content.len()) / 2);
        path.push(key);
        let default = default.trim();
        let is_map = default.is_empty() || default.starts_with('&');
        match description.take() {
            Some(description) if !is_map => values.push(Value {
                path: path.join("."),
                default: default.strip_prefix('*').map_or(default, |_| "").to_owned(),
                description: description.to_owned(),
            }),
            None if is_map => {}
            _ => bail!(
                "values.yaml line {number}: {}: values need a comment, maps must not have one",
                path.join(".")
            ),
        }
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_default_and_comment_are_parsed() {
        let values = parse(
            "# Not this.\na:\n  # -- One: of two\n  b: [1, 2]\n  c: &c\n    # -- Two\n    d: ''\n# -- As `a.c`\ne: *c\n",
        );
        let value = |path: &str, default: &str, description: &str| Value {
            path: path.to_owned(),
            default: default.to_owned(),
            description: description.to_owned(),
        };
        let expected = [
            value("a.b", "[1, 2]", "One: of two"),
            value("a.c.d", "''", "Two"),
            value("e", "", "As `a.c`"),
        ];
        assert_eq!(values.unwrap(), expected);
    }

    #[test]
    fn error_names_a_value_without_a_comment() {
        let error = parse("a:\n  b: 1\n").unwrap_err().to_string();
        assert!(error.contains("line 2") && error.contains("a.b"), "{error}");
        assert!(parse("# -- A map\na:\n").is_err());
        assert!(parse("- a\n").is_err());
    }
}
