//! The reference pages of the configuration files. The components' own parsers confirm each default value.

use std::path::Path;

use serde_json::Value;
use testkit::reference::assert_current;
use upstream::RawUpstreamConfig;

use super::keys::{Key, keys};
use super::table;
use crate::files::read;

/// A kind of configuration file.
struct File {
    package: &'static str,
    /// The struct that the file is parsed into.
    root: &'static str,
    /// A valid file with dotted keys, and with as few keys as possible.
    minimal: &'static str,
    /// Loads a file, and prints the settings that are in effect.
    load: fn(&Path) -> String,
}

const CACHE_NODE: File = File {
    package: "cache-node",
    root: "RawConfig",
    minimal: r#"
        ordinal = 0
        data_dir = "data"
        listen = { registry = "127.0.0.1:1", grpc = "127.0.0.1:2", admin = "127.0.0.1:3" }
        peers = [{ ordinal = 0, registry = "http://127.0.0.1:1", grpc = "http://127.0.0.1:2" }]
        share.listen = "127.0.0.1:4"
        share.registries = ["a.test"]
        share.accounts_dir = "accounts"
        share.cert = "tls.crt"
        share.key = "tls.key"
        object_store.url = "s3://bucket/prefix"
        upstream.hosts.HOST.url = "https://localhost""#,
    load: |path| {
        let mut config = cache_node::Config::load(path).unwrap();
        let store = (config.first_home(), config.owner_timeout());
        // These two keep the keys as they were written.
        (config.object_store, config.upstream.written) = (None, RawUpstreamConfig::default());
        format!("{config:?} {store:?}")
    },
};

const PROXY: File = File {
    package: "proxy",
    root: "RawConfig",
    minimal: r#"
        tls = { ca = "ca.crt", cert = "tls.crt", key = "tls.key" }
        mirror.skip = []
        peers.listen = "127.0.0.1:1"
        upstream.hosts.HOST.url = "https://localhost""#,
    load: |path| {
        let mut config = proxy::Config::load(path).unwrap();
        config.upstream.written = RawUpstreamConfig::default();
        format!("{config:?}")
    },
};

const WEBHOOK: File = File {
    package: "webhook",
    root: "RawConfig",
    minimal: r#"
        listen = "127.0.0.1:1"
        admin = "127.0.0.1:2"
        namespace = "kuik"
        policy_file = "policy.toml"
        serving = { cert = "tls.crt", key = "tls.key" }
        proxy = { namespace = "kuik", daemonset = "proxy" }
        seeds = ["http://127.0.0.1:3"]"#,
    load: |path| format!("{:?}", webhook::Config::load(path).unwrap()),
};

const POLICY: File = File {
    package: "webhook",
    root: "RawPolicy",
    minimal: "",
    load: |path| {
        let text = std::fs::read_to_string(path).unwrap();
        format!("{:?}", webhook::policy::Policy::parse(&text).unwrap())
    },
};

const CONTROLLER: File = File {
    package: "controller",
    root: "RawConfig",
    minimal: "namespace = \"kuik\"\nfullname = \"kuik\"",
    load: |path| format!("{:?}", controller::Config::load(path).unwrap()),
};

impl File {
    /// Returns the file's own keys, and those of the sections that several components have.
    fn keys(&self) -> (Vec<Key>, Vec<Key>) {
        let keys = keys(self.package, self.root).into_iter();
        keys.partition(|key| !key.name.starts_with("upstream.") && !key.name.starts_with("tls."))
    }

    /// Returns the settings in effect if the minimal file also has `line`.
    fn load_with(&self, line: &str, path: &Path) -> String {
        std::fs::write(path, format!("{}\n{line}", self.minimal).replace("HOST", "localhost")).unwrap();
        (self.load)(path)
    }
}

const FILES: [File; 5] = [CACHE_NODE, PROXY, WEBHOOK, POLICY, CONTROLLER];

fn table_of(keys: Vec<Key>) -> String {
    let row = |key: Key| [format!("`{}`", key.name), key.kind, key.default, key.chart, key.meaning];
    let head = ["key", "type", "default", "chart value", "meaning"];
    table(head, keys.into_iter().map(row))
}

#[test]
fn reference_pages_are_current() {
    let [cache_node, proxy, webhook, policy, controller] = FILES.map(|file| table_of(file.keys().0));
    assert_current("docs/reference/configuration/cache-node.md", &cache_node);
    assert_current("docs/reference/configuration/proxy.md", &proxy);
    let webhook = format!("## Configuration file\n{webhook}\n## Policy file\n{policy}");
    assert_current("docs/reference/configuration/webhook.md", &webhook);
    assert_current("docs/reference/configuration/controller.md", &controller);

    let shared = PROXY.keys().1;
    for key in FILES.iter().flat_map(|file| file.keys().1) {
        assert!(shared.iter().any(|other| other.name == key.name), "{}", key.name);
    }
    assert_current("docs/reference/configuration.md", &table_of(shared));
}

#[test]
fn setting_a_key_to_its_documented_default_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("config.toml");
    for file in FILES {
        let unset = file.load_with("", &path);
        for key in keys(file.package, file.root) {
            let Some((value, _)) = key.default.strip_prefix('`').and_then(|rest| rest.split_once('`')) else {
                continue;
            };
            // The webhook needs an entry in `nodes` or `seeds`, so its minimal file has one of them.
            if file.minimal.contains(&format!(" {} = ", key.name)) {
                continue;
            }
            let line = format!("{} = {value}", key.name);
            let is_default = file.load_with(&line, &path) == unset;
            assert!(
                is_default,
                "{}: {line} is not the default: correct its doc comment",
                file.package
            );
        }
    }
}

#[test]
fn documented_chart_values_exist() {
    let values: Value = serde_yaml_ng::from_str(&read("values.yaml")).unwrap();
    let exists = |path: &str| values.pointer(&format!("/{}", path.replace('.', "/"))).is_some();
    for key in FILES.iter().flat_map(|file| keys(file.package, file.root)) {
        let named: Vec<&str> = key.chart.split('`').skip(1).step_by(2).collect();
        for value in &named {
            // A value beside the first one may be given by its last name.
            let parent = named[0].rsplit_once('.').unwrap_or_default().0;
            let is_known = exists(value) || exists(&format!("{parent}.{value}"));
            assert!(is_known, "{}: the chart has no value {value}", key.name);
        }
    }
}
