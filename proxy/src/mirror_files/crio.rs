//! Decides the content of kuik's drop-in for CRI-O.
//!
//! CRI-O has no entry for all registries, and a drop-in replaces any other entry for the same registry, even one that
//! blocks it. So the drop-in has only listed registries that no other file names.

use std::path::PathBuf;

use oci::SourceHost;
use toml::{Table, Value};

use super::MirrorSettings;
use super::block::{self, Found, Plan};
use crate::mirror_mode::crio_path;

pub(super) const DIRECTORY: &str = "/etc/containers/registries.conf.d";
pub(super) const FILE: &str = "50-kuik.conf";

/// CRI-O's configuration of registries.
#[derive(Clone, Debug)]
pub(super) struct DropIns {
    pub(super) path: PathBuf,
    pub(super) own: Found,
    /// The remaining drop-ins and the main file; `None` for a file that cannot be read.
    pub(super) others: Vec<(PathBuf, Option<String>)>,
}

pub(super) fn plan(drop_ins: &DropIns, settings: &MirrorSettings) -> Plan {
    let (mut plan, path, mut lines) = (Plan::default(), drop_ins.path.join(FILE), String::new());
    let Found::Missing(n_directories) = drop_ins.own.original() else {
        plan.report.problem = Some(format!("{} is not kuik's: rename it", settings.on_node(&path)));
        plan.set(path, &drop_ins.own, None);
        return plan;
    };
    for host in &settings.crio_registry {
        let may_name = |text: &Option<String>| {
            text.as_ref()
                .and_then(|text| text.parse().ok())
                .is_none_or(|table| names(&table, host))
        };
        match drop_ins.others.iter().find(|(_, text)| may_name(text)) {
            Some((file, _)) => plan.skip(
                host.as_str(),
                format!("{} names it, or is unreadable", settings.on_node(file)),
            ),
            None if plan.report.crio_registries.contains(&host.to_string()) => {}
            None => {
                lines += &entry(host, settings.port);
                plan.report.crio_registries.push(host.to_string());
            }
        }
    }
    plan.set(
        path,
        &drop_ins.own,
        (!lines.is_empty()).then(|| block::new_file(&lines, n_directories)),
    );
    plan
}

pub(super) fn plan_removal(drop_ins: &DropIns) -> Plan {
    let mut plan = Plan::default();
    plan.set(drop_ins.path.join(FILE), &drop_ins.own, None);
    plan
}

fn entry(host: &SourceHost, port: u16) -> String {
    let path = crio_path(host);
    format!(
        "[[registry]]\nlocation = \"{host}\"\n[[registry.mirror]]\nlocation = \"localhost:{port}/{path}\"\ninsecure = true\n"
    )
}

/// Whether a file has settings for the whole registry. Entries for a part of it are more specific than kuik's, and win.
fn names(file: &Table, host: &SourceHost) -> bool {
    let entries = file.get("registry").and_then(Value::as_array).into_iter().flatten();
    let prefixes = entries.filter_map(|entry| {
        entry
            .get("prefix")
            .filter(|prefix| prefix.as_str() != Some(""))
            .or(entry.get("location"))
    });
    // The lists of blocked and insecure registries in version 1 of the file format.
    let list = |kind| file.get("registries")?.get(kind)?.get("registries")?.as_array();
    let mut all = prefixes
        .chain(["block", "insecure"].into_iter().filter_map(list).flatten())
        .filter_map(Value::as_str);
    all.any(|prefix| match prefix.strip_prefix('*') {
        Some(domain) => host.host().ends_with(domain),
        None => prefix.trim_end_matches('/') == host.as_str(),
    })
}
