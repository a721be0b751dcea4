//! Decides which `hosts.toml` files of containerd get kuik's entry.
//!
//! containerd uses the first directory of `config_path` that has a subdirectory for the registry or the subdirectory
//! `_default`. kuik creates `_default`. Somebody else's subdirectory may name a mirror that kuik would bypass, so kuik
//! changes it only if `--prepend` lists the registry, or if its file names no host but the registry itself.

use std::collections::BTreeMap;
use std::path::PathBuf;

use oci::SourceHost;
use toml::{Table, Value};

use super::MirrorSettings;
use super::block::{self, Found, Plan};

pub(super) const FILE: &str = "hosts.toml";
/// The directory for all registries that have none of their own.
const DEFAULT: &str = "_default";

/// A directory of `config_path`.
#[derive(Clone, Debug, Default)]
pub(super) struct Directory {
    pub(super) path: PathBuf,
    /// The number of components at the end of `path` that do not exist.
    pub(super) n_missing: usize,
    /// Its directories, by name.
    pub(super) hosts: BTreeMap<String, HostDirectory>,
}

#[derive(Clone, Debug)]
pub(super) struct HostDirectory {
    pub(super) file: Found,
    /// The names of its remaining files, in order.
    pub(super) others: Vec<String>,
}

/// Plans the entries. `directories` are [`MirrorSettings::containerd_directories`].
pub(super) fn plan(directories: &[Directory], settings: &MirrorSettings) -> Plan {
    let (listed, literal) = directories.split_at(directories.len() - usize::from(settings.is_list()));
    // A `_default` hides the registries of all later directories, and their certificates. So it goes into the last
    // directory that has any registry.
    let has_hosts = |directory: &Directory| directory.hosts.keys().any(|name| name != DEFAULT);
    let for_default = listed
        .iter()
        .rev()
        .find(|directory| has_hosts(directory))
        .or(listed.first());
    let has_foreign_default = directories.iter().any(Directory::has_foreign_default);
    // If somebody else has a `_default`, kuik creates none, not even in the directory that is named after the whole
    // list. The exception is `--prepend _default`: a runtime that reads only that directory would not see the entry in
    // the other `_default`.
    let is_literal_wanted = !has_foreign_default || settings.prepend.iter().any(|host| host == DEFAULT);
    let wanted_in = for_default.filter(|_| !has_foreign_default).into_iter();
    let wanted_in: Vec<&Directory> = wanted_in.chain(literal.iter().filter(|_| is_literal_wanted)).collect();
    let is_for_default = |directory: &Directory| wanted_in.iter().any(|one| one.path == directory.path);
    let mut plan = Plan::default();
    for directory in directories {
        for (name, found) in directory
            .hosts
            .iter()
            .filter(|(name, _)| *name != DEFAULT || directory.has_foreign_default())
        {
            plan_foreign(&mut plan, (directory, name, found), settings);
        }
        if !directory.has_foreign_default() {
            let missing = Found::Missing(directory.n_missing + 1);
            let found = directory.hosts.get(DEFAULT).map_or(&missing, |default| &default.file);
            let wanted = match found.original() {
                Found::Missing(n_directories) if is_for_default(directory) => {
                    Some(block::new_file(&entry(settings.port), n_directories))
                }
                _ => None,
            };
            plan.set(directory.path.join(DEFAULT).join(FILE), found, wanted);
        }
    }
    plan
}

/// Plans the removal of all entries.
pub(super) fn plan_removal(directory: &Directory) -> Plan {
    let mut plan = Plan::default();
    for (name, found) in &directory.hosts {
        plan.set(directory.path.join(name).join(FILE), &found.file, None);
    }
    plan
}

impl Directory {
    fn has_foreign_default(&self) -> bool {
        let is_foreign = |default: &HostDirectory| {
            !matches!(default.file.original(), Found::Missing(_)) || !default.others.is_empty()
        };
        self.hosts.get(DEFAULT).is_some_and(is_foreign)
    }
}

/// Plans the entry in somebody else's directory, or reports why there is none.
fn plan_foreign(
    plan: &mut Plan,
    (directory, name, found): (&Directory, &str, &HostDirectory),
    settings: &MirrorSettings,
) {
    let (path, host, lines) = (
        directory.path.join(name).join(FILE),
        host_of(name),
        entry(settings.port),
    );
    let on_node = settings.on_node(&path);
    let original = found.file.original();
    let is_listed = settings
        .prepend
        .iter()
        .any(|listed| normalized(listed) == normalized(&host));
    let is_stock =
        found.others.is_empty() && matches!(&original, Found::Text(text) if names_only_registry(text, &host));
    let wanted = match original {
        Found::Text(text) if names_proxy(&text, settings.port) => Ok(None),
        _ if !is_listed && !is_stock => {
            let directory = settings.on_node(&directory.path.join(name));
            Err(format!(
                "{directory} is not kuik's; to put the proxy first there, add {host} to mirror.prepend"
            ))
        }
        Found::Missing(n_directories) => Ok(Some(block::new_file(
            &(certificates(&found.others) + &lines),
            n_directories,
        ))),
        // containerd 1.6 treats a file without a table `host` as invalid, and uses the certificates beside it instead.
        // kuik's entry would make the file valid, and containerd would stop using those certificates.
        Found::Text(text) if !has_host_table(&text) && !certificates(&found.others).is_empty() => Err(format!(
            "{on_node} has no table [host], so containerd may use the certificates beside it: list them in that file, \
             with a host"
        )),
        Found::Text(text) => prepended(&text, settings.port)
            .map(Some)
            .ok_or(format!("{on_node} is not TOML to which a host can be added")),
        Found::Untouchable(reason) => Err(format!("{on_node} {reason}")),
    };
    match &wanted {
        Err(reason) if name == DEFAULT => plan.report.problem = Some(reason.clone()),
        Err(reason) => plan.skip(&host, reason.clone()),
        Ok(_) => {}
    }
    plan.set(path, &found.file, wanted.ok().flatten());
}

/// The host must be `localhost`: containerd then sends a rewritten image without `ns`, as it does without this entry.
fn proxy_url(port: u16) -> String {
    format!("http://localhost:{port}")
}

fn entry(port: u16) -> String {
    let url = proxy_url(port);
    format!("[host.\"{url}\"]\n  capabilities = [\"pull\", \"resolve\"]\n  dial_timeout = \"200ms\"\n")
}

/// Returns the registry of a directory. containerd accepts `host_5000_` for `host:5000`.
fn host_of(name: &str) -> String {
    let with_port = name.strip_suffix('_').and_then(|rest| rest.rsplit_once('_'));
    with_port.map_or_else(|| name.to_owned(), |(host, port)| format!("{host}:{port}"))
}

/// Returns the spelling of a registry that the chart uses.
fn normalized(host: &str) -> String {
    let host = host.strip_suffix(":443").unwrap_or(host);
    host.parse::<SourceHost>()
        .map_or_else(|_| host.to_owned(), |host| host.to_string())
}

/// Whether a file only says how containerd reaches the registry by default, as those of Kubespray and MicroK8s do.
fn names_only_registry(text: &str, host: &str) -> bool {
    host != DEFAULT && text.parse().is_ok_and(|table| has_only_defaults(&table, host))
}

fn has_only_defaults(table: &Table, host: &str) -> bool {
    let is_registry =
        |url: &str| url.trim_end_matches('/').strip_prefix("https://").map(normalized) == Some(normalized(host));
    table.iter().all(|(key, value)| match (key.as_str(), value) {
        ("server", Value::String(url)) => is_registry(url),
        ("host", Value::Table(hosts)) => hosts
            .iter()
            .all(|(url, own)| is_registry(url) && own.as_table().is_some_and(|own| has_only_defaults(own, host))),
        // A registry that lacks `pull` or `resolve` is blocked on purpose.
        ("capabilities", Value::Array(all)) => ["pull", "resolve"].iter().all(|one| all.contains(&(*one).into())),
        (_, value) => value.as_bool() == Some(false),
    })
}

fn has_host_table(text: &str) -> bool {
    text.parse::<Table>().is_ok_and(|table| table.contains_key("host"))
}

fn names_proxy(text: &str, port: u16) -> bool {
    let table = text.parse::<Table>().ok();
    table.is_some_and(|table| table.get("host").and_then(|hosts| hosts.get(proxy_url(port))).is_some())
}

/// Returns the keys for the certificates in a directory, which containerd ignores once there is a `hosts.toml`.
fn certificates(files: &[String]) -> String {
    let authorities: Vec<&str> = files
        .iter()
        .map(String::as_str)
        .filter(|name| name.ends_with(".crt"))
        .collect();
    let pair = |stem: &str| {
        let key = format!("{stem}.key");
        vec![
            format!("{stem}.cert"),
            if files.contains(&key) { key } else { String::new() },
        ]
    };
    let clients: Vec<_> = files
        .iter()
        .filter_map(|name| name.strip_suffix(".cert"))
        .map(pair)
        .collect();
    let keys = [("ca", Value::from(authorities)), ("client", Value::from(clients))];
    let keys = keys
        .into_iter()
        .filter(|(_, value)| value.as_array().is_some_and(|all| !all.is_empty()));
    keys.map(|(key, value)| format!("{key} = {value}\n")).collect()
}

/// Inserts the entry before the first table. A line inside a multi-line value may also begin with a bracket, so each
/// candidate position is checked: apart from the new entry, the result must parse to the same TOML as `text`.
fn prepended(text: &str, port: u16) -> Option<String> {
    let without_proxy = |text: &str| {
        let mut table: Table = text.parse().ok()?;
        let hosts = table
            .entry("host")
            .or_insert_with(|| Table::new().into())
            .as_table_mut()?;
        let entry = hosts.remove(&proxy_url(port));
        Some((table, entry))
    };
    let expected = (without_proxy(text)?.0, without_proxy(&entry(port))?.1);
    let first = text.len() - text.trim_start_matches(block::BYTE_ORDER_MARK).len();
    let starts = std::iter::once(first).chain(text.match_indices('\n').map(|(at, _)| at + 1));
    let tables = starts.filter(|at| text[*at..].trim_start_matches([' ', '\t']).starts_with('['));
    let mut candidates = tables
        .chain([text.len()])
        .map(|at| block::insert(text, at, &entry(port)));
    candidates.find(|candidate| without_proxy(candidate).as_ref() == Some(&expected))
}
