//! Reads the entries from each form in which a credentials file is stored: plain, in base64, or in a Kubernetes Secret.

use std::collections::{BTreeMap, BTreeSet};

use crate::entry::decode_base64;
use crate::manifest;
use crate::manifest::SECRET_KEYS;
use crate::object::{Object, Value};
use crate::text::decode;
use crate::{DockerConfig, Entry, Kind, Problem, ReadError, Scope, Warning};

/// Nesting limit. A file may be in base64, in a string, in a Secret as YAML: no mistake nests it deeper than this.
const WRAPPINGS_MAX: u8 = 6;
/// Messages show the names of credential helpers up to this length.
const HELPER_BYTES_MAX: usize = 64;

/// Reads a file in any of the supported forms.
pub(crate) fn read(bytes: &[u8]) -> Result<DockerConfig, ReadError> {
    unwrap(bytes, 0)
}

fn unwrap(bytes: &[u8], n_wrappings: u8) -> Result<DockerConfig, ReadError> {
    if n_wrappings > WRAPPINGS_MAX {
        return Err(ReadError::TooDeep);
    }
    let text = decode(bytes);
    if text.trim().is_empty() {
        return Err(ReadError::Empty);
    }
    let error = match Value::parse(&text) {
        Ok(value) => return Source::new(&text, n_wrappings).read(value),
        Err(error) => error,
    };
    match wrapped_file(&text) {
        Some(file) => unwrap(&file, n_wrappings + 1),
        None => Err(error),
    }
}

/// Returns the file that a text other than JSON contains, in base64 or as YAML.
fn wrapped_file(text: &str) -> Option<Vec<u8>> {
    let is_object = |text: &str| text.trim_start().starts_with('{');
    if is_object(text) {
        // Truncated or invalid JSON, which cannot wrap another file.
        return None;
    }
    let decoded = decode_base64(text).filter(|decoded| is_object(&decode(decoded)));
    decoded.or_else(|| manifest::secret_value(text).map(String::into_bytes))
}

/// A JSON text, with the offsets that are needed to report line numbers.
struct Source<'a> {
    text: &'a str,
    /// The offsets of the line ends in `text`.
    line_ends: Vec<usize>,
    /// The number of wrappings that have been removed from `text`.
    n_wrappings: u8,
}

impl<'a> Source<'a> {
    fn new(text: &'a str, n_wrappings: u8) -> Self {
        Self {
            text,
            line_ends: text.match_indices('\n').map(|(at, _)| at).collect(),
            n_wrappings,
        }
    }

    fn read(&self, value: Value<'a>) -> Result<DockerConfig, ReadError> {
        if let Some(string) = value.string() {
            return unwrap(string.unwrap_or_default().as_bytes(), self.n_wrappings + 1);
        }
        match (value.object(), value.kind()) {
            (Some(object), _) => self.read_object(&object),
            (None, Kind::Null) => Ok(DockerConfig::default()),
            (None, kind) => Err(ReadError::NotAnObject(kind)),
        }
    }

    fn read_object(&self, object: &Object<'a>) -> Result<DockerConfig, ReadError> {
        let mut entries = BTreeMap::new();
        let mut has_auths = false;
        for auths in object.all("auths") {
            has_auths = true;
            let auths_object = auths.object().ok_or_else(|| ReadError::Auths(auths.kind()))?;
            entries.extend(auths_object.0);
        }
        if !has_auths {
            if let Some(value) = secret_value(object) {
                return self.read(value);
            }
            if object.get("apiVersion").is_some() {
                return Err(ReadError::OtherObject);
            }
            let logins = object.0.iter().filter(|(key, value)| is_login(key, *value));
            entries.extend(logins.cloned());
        }
        Ok(self.collect(entries, &Helpers::read(object)))
    }

    /// Reads each entry independently, so that an unusable entry does not affect the other entries.
    fn collect(&self, entries: BTreeMap<String, Value<'a>>, helpers: &Helpers<'a>) -> DockerConfig {
        let mut config = DockerConfig::default();
        for (key, value) in entries {
            let Some(scope) = Scope::parse(&key) else {
                config.warnings.push(self.warning(None, value, Problem::Key));
                continue;
            };
            let helper = helpers.of(&scope);
            let problem = match (Entry::read(scope.clone(), value), value.kind()) {
                (Ok(entry), _) => {
                    config.entries.push(entry);
                    continue;
                }
                (Err(Problem::Nothing), _) | (Err(_), Kind::Null) if helper.is_some() => {
                    Problem::Helper(helper.unwrap_or_default())
                }
                (Err(_), Kind::Null) => continue,
                (Err(problem), _) => problem,
            };
            config.warnings.push(self.warning(Some(scope), value, problem));
        }
        self.add_helpers(&mut config, helpers);
        // If several keys name the same registry, the last one takes precedence: `https://index.docker.io/v1/` before
        // `docker.io`.
        config.entries.reverse();
        config.entries.sort_by(|one, other| other.scope.cmp(&one.scope));
        config
    }

    /// Adds a warning for each registry whose credentials are only in a credential helper.
    fn add_helpers(&self, config: &mut DockerConfig, helpers: &Helpers<'a>) {
        let entries = config.entries.iter().map(|entry| &entry.scope);
        let warned_scopes = config.warnings.iter().filter_map(|warning| warning.scope.as_ref());
        let known: BTreeSet<Scope> = entries.chain(warned_scopes).cloned().collect();
        for (scope, value) in &helpers.by_registry {
            if !known.contains(scope)
                && let Some(name) = helper_name(*value)
            {
                let warning = self.warning(Some(scope.clone()), *value, Problem::Helper(name));
                config.warnings.push(warning);
            }
        }
        if config.entries.is_empty()
            && config.warnings.is_empty()
            && let Some(value) = helpers.default
            && let Some(name) = helper_name(value)
        {
            config.warnings.push(self.warning(None, value, Problem::Helper(name)));
        }
    }

    fn warning(&self, scope: Option<Scope>, value: Value<'_>, problem: Problem) -> Warning {
        let offset = value.offset_in(self.text);
        let line = self.line_ends.partition_point(|end| *end < offset) + 1;
        Warning {
            scope,
            line: (self.n_wrappings == 0).then_some(line),
            problem,
        }
    }
}

/// Credential helpers: programs that store the credentials on the machine where somebody ran `docker login`.
struct Helpers<'a> {
    default: Option<Value<'a>>,
    by_registry: BTreeMap<Scope, Value<'a>>,
}

impl<'a> Helpers<'a> {
    fn read(object: &Object<'a>) -> Self {
        let by_registry = object.get("credHelpers").and_then(Value::object);
        let by_registry = by_registry.into_iter().flat_map(|object| object.0);
        Self {
            default: object.get("credsStore"),
            by_registry: by_registry
                .filter_map(|(key, value)| Some((Scope::parse(&key)?, value)))
                .collect(),
        }
    }

    fn of(&self, scope: &Scope) -> Option<String> {
        let own = self.by_registry.get(scope).copied();
        own.or(self.default).and_then(helper_name)
    }
}

/// Returns the name of a credential helper; `None` if the value is not a plausible command name, because it may then be
/// a secret.
fn helper_name(value: Value<'_>) -> Option<String> {
    let name = value.string()?.ok()?;
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    ((1..=HELPER_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_name)).then_some(name)
}

/// Returns the credentials file from a Secret, or from an object that is only the Secret's `data`.
fn secret_value<'a>(object: &Object<'a>) -> Option<Value<'a>> {
    let parts = ["stringData", "data"].map(|part| object.get(part).and_then(Value::object));
    let within = |object: &Object<'a>| SECRET_KEYS.iter().find_map(|key| object.get(key));
    parts.iter().flatten().find_map(within).or_else(|| within(object))
}

/// Returns true for an entry of a `.dockercfg`, which contains only entries, and false for a setting of docker.
fn is_login(key: &str, value: Value<'_>) -> bool {
    let has_credentials = |object: Object<'_>| {
        let fields = ["auth", "username", "password"];
        fields.iter().any(|field| object.get(field).is_some())
    };
    Scope::parse(key).is_some_and(|scope| scope.shown().is_some()) || value.object().is_some_and(has_credentials)
}
