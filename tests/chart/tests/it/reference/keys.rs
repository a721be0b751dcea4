//! Reads the keys of a configuration file from the structs that serde fills.
//!
//! A field's doc comment is the meaning of its key, followed by up to two sentences:
//! - ``Default: `3`.`` states a default that the field's type does not show. It begins with a TOML value in backticks,
//!   or with a word if it depends on something else.
//! - ``Chart: `registry.copies`.`` names the chart value that sets the key. It also applies to the keys of a table.
//!
//! A table without a doc comment is not listed, but its keys are.

use super::sources;

/// The crates with sections that several components have.
const SHARED: [&str; 4] = ["proto", "crates/settings", "crates/daemon", "crates/upstream"];
/// The enums and other types that are parsed from a string.
const STRINGS: [&str; 6] = ["String", "Url", "Home", "Mode", "Repository", "SourceHost"];

pub(super) struct Key {
    /// The name with its tables, such as `listen.grpc`.
    pub(super) name: String,
    pub(super) kind: String,
    pub(super) default: String,
    pub(super) chart: String,
    pub(super) meaning: String,
}

struct Field<'a> {
    name: &'a str,
    rust_type: &'a str,
    comment: String,
    has_serde_default: bool,
}

/// Returns the keys of the struct `root` in the crate `package`, in the order of the fields.
pub(super) fn keys(package: &str, root: &str) -> Vec<Key> {
    let files: Vec<String> = [package].into_iter().chain(SHARED).flat_map(sources).collect();
    keys_of(&files, root, "", "")
}

fn keys_of(files: &[String], table: &str, prefix: &str, table_chart: &str) -> Vec<Key> {
    let mut keys = Vec::new();
    for field in fields(files, table) {
        let name = format!("{prefix}{}", field.name);
        let (rest, chart) = split_sentence(&field.comment, " Chart: ");
        let (meaning, default) = split_sentence(rest, " Default: ");
        let chart = chart.unwrap_or(table_chart);
        let item = field.rust_type.rsplit(['<', ' ']).next().unwrap().trim_end_matches('>');
        let is_list = field.rust_type.contains("Vec<") || field.rust_type.contains("Set<");
        let kind = kind_of(item);
        let default = default.unwrap_or_else(|| match kind {
            _ if field.rust_type.starts_with("Option<") => "none",
            _ if !field.has_serde_default => "required",
            _ if is_list => "`[]`",
            "boolean" => "`false`",
            "table" => "empty",
            _ => panic!("the doc comment of {name} does not state its default"),
        });
        assert!(kind == "table" || !meaning.is_empty(), "{name} has no doc comment");
        keys.extend((!meaning.is_empty()).then(|| Key {
            name: name.clone(),
            kind: match (is_list, kind) {
                (false, _) => kind.to_owned(),
                (true, "address") => "addresses".to_owned(),
                (true, _) => format!("{kind}s"),
            },
            default: default.to_owned(),
            chart: chart.to_owned(),
            meaning: meaning.trim_end_matches('.').to_owned(),
        }));
        if kind == "table" {
            let host = if field.rust_type.contains("Map<") { "HOST." } else { "" };
            keys.extend(keys_of(files, item, &format!("{name}.{host}"), chart));
        }
    }
    keys
}

/// Splits off the last sentence of a comment if it begins with `start`.
fn split_sentence<'a>(comment: &'a str, start: &str) -> (&'a str, Option<&'a str>) {
    match comment.split_once(start) {
        Some((before, sentence)) => (before, Some(sentence.trim_end_matches('.'))),
        None => (comment, None),
    }
}

fn kind_of(rust_type: &str) -> &'static str {
    match rust_type {
        "bool" => "boolean",
        "PathBuf" => "path",
        "SocketAddr" => "address",
        "u8" | "u16" | "u32" | "u64" | "usize" => "integer",
        _ if rust_type.starts_with("NonZero") => "integer",
        _ if STRINGS.contains(&rust_type) => "string",
        _ => "table",
    }
}

/// Returns the fields of the first struct with this name that derives `Deserialize`.
fn fields<'a>(files: &'a [String], name: &str) -> Vec<Field<'a>> {
    let mut items = files.iter().flat_map(|file| file.split("\n}\n"));
    let found = items.find_map(|item| {
        let (before, after) = item.split_once(&format!("struct {name}"))?;
        let attributes = before.rsplit("\n\n").next()?.split_once("#[derive(")?.1;
        let (_, body) = after.split_once("{\n")?;
        (after.starts_with([' ', '<']) && attributes.contains("Deserialize")).then_some((attributes, body))
    });
    let (struct_attributes, body) = found.unwrap_or_else(|| panic!("{name} is neither a struct nor in STRINGS"));
    if let Some((_, written)) = struct_attributes.split_once("(from = \"") {
        return fields(files, written.split('"').next().unwrap());
    }
    let (mut fields, mut comment, mut attributes) = (Vec::new(), Vec::new(), struct_attributes.to_owned());
    for line in body.lines().map(str::trim) {
        if let Some(text) = line.strip_prefix("///") {
            comment.push(text.trim());
        } else if let Some((field, rust_type)) = line.split_once(": ") {
            let has = |word| attributes.split(['(', ')', ',', ' ']).any(|other| other == word);
            let is_renamed = ["rename", "rename_all", "alias", "flatten"].into_iter().any(has);
            assert!(!is_renamed, "the key of {field} in {name} must be the field's name");
            fields.extend((!has("skip")).then(|| Field {
                name: field.rsplit(' ').next().unwrap(),
                rust_type: rust_type.trim_end_matches(','),
                comment: comment.join(" "),
                has_serde_default: has("default"),
            }));
            (comment, attributes) = (Vec::new(), struct_attributes.to_owned());
        } else {
            attributes.push_str(line);
        }
    }
    fields
}
