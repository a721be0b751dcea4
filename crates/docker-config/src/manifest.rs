//! Reads a Secret as `kubectl get secret -o yaml` prints it. Parses just enough YAML to find one value.

/// The keys for the two formats in a Kubernetes Secret: `config.json`, and the older `.dockercfg`.
pub(crate) const SECRET_KEYS: [&str; 2] = [".dockerconfigjson", ".dockercfg"];

/// Returns the value of the Secret, in any of YAML's notations for strings.
pub(crate) fn secret_value(text: &str) -> Option<String> {
    let mut lines = text.lines();
    let (key_depth, first) = lines.find_map(|line| Some((depth(line), value_in(line)?)))?;
    let further = lines.take_while(|line| line.trim().is_empty() || depth(line) > key_depth);
    let mut value = match first {
        // The indicator of a block scalar, a string that spans several lines.
        indicator if indicator.starts_with(['|', '>']) => String::new(),
        first => first.to_owned(),
    };
    for line in further {
        value.push('\n');
        value.push_str(line.trim());
    }
    let value = value.trim();
    let unquoted = value.strip_prefix('\'').and_then(|value| value.strip_suffix('\''));
    Some(unquoted.map_or_else(|| value.to_owned(), |unquoted| unquoted.replace("''", "'")))
}

/// Returns the text after the key; `None` if the line has another key.
fn value_in(line: &str) -> Option<&str> {
    const QUOTES: [char; 2] = ['"', '\''];
    SECRET_KEYS.iter().find_map(|key| {
        let rest = line.trim_start().trim_start_matches(QUOTES).strip_prefix(key)?;
        rest.trim_start_matches(QUOTES).strip_prefix(':').map(str::trim)
    })
}

fn depth(line: &str) -> usize {
    line.len() - line.trim_start().len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_value_is_found_in_every_yaml_notation() {
        for manifest in [
            "kind: Secret\ndata:\n  .dockerconfigjson: eyJ9\n  other: x\n",
            "data:\n  \".dockerconfigjson\": \n    eyJ9\nkind: Secret",
            "data:\n  '.dockercfg': >-\n    ey\n\n    J9\n  other: x",
            "data:\n  .dockerconfigjson: |\n    eyJ9",
            "data:\r\n  .dockerconfigjson: 'eyJ9'\r\nkind: Secret\r\n",
        ] {
            let value = secret_value(manifest).unwrap().replace('\n', "");
            assert_eq!(value, "eyJ9", "{manifest}");
        }
        assert_eq!(secret_value("kind: Secret\ndata: {}\n"), None);
    }
}
