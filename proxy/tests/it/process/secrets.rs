//! The proxy reveals no secret, no matter what is wrong with a file, an address or a registry: not in its log at any
//! level, not in an answer, and not in its metrics.

use std::path::Path;
use std::process::Command;

use testkit::Program;
use testkit::secrets::{QuotingRegistry, assert_hides, damaged_credentials, hosts_with_damaged_keys};

use crate::process::get;
use crate::process::program::{free_address, until};

const SECRET: &str = "Canary+84/secret";
/// The same secret, encoded for a URL.
const IN_URL: &str = "Canary%2B84%2Fsecret";

/// Starts a proxy, pulls an image of each of `hosts`, and returns all its answers, metrics and log lines until its end.
///
/// `top` has the keys outside sections.
fn output(top: &str, sections: &str, hosts: &[String], environment: &[(&str, &str)]) -> String {
    let directory = tempfile::tempdir().unwrap();
    let (listen, admin) = (free_address(), free_address());
    let path = directory.path().join("proxy.toml");
    let listens = format!("listen = [\"{listen}\"]\nadmin = \"{admin}\"\n");
    let keys: Vec<&str> = top.lines().filter_map(|line| line.split(' ').next()).collect();
    let own = listens
        .lines()
        .filter(|line| !keys.iter().any(|key| line.starts_with(key)));
    let own: Vec<&str> = own.collect();
    std::fs::write(&path, format!("{}\n{top}\n{sections}", own.join("\n"))).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_kuik-proxy"));
    command.arg("--config").arg(&path).arg("--exit-with-stdin");
    command.env("KUIK_LOG", "trace").envs(environment.iter().copied());
    let mut program = Program::start(&mut command, directory.path()).unwrap();
    let is_up = until(|| match program.ended().unwrap() {
        Some(_) => Some(false),
        None => get(admin, "/readyz")
            .filter(|answer| answer.contains(" 200 "))
            .map(|_| true),
    });
    let mut output = String::new();
    if is_up {
        // The proxy retries requests to a failing registry for some seconds, so the pulls run in parallel.
        std::thread::scope(|scope| {
            let pulls = hosts.iter().map(|host| {
                let path = format!("/v2/team/app/manifests/1?ns={host}");
                scope.spawn(move || format!("{host}: {}\n", get(listen, &path).unwrap()))
            });
            let pulls: Vec<_> = pulls.collect();
            output.extend(pulls.into_iter().map(|pull| pull.join().unwrap()));
        });
        output += &get(admin, "/metrics").unwrap();
    }
    output + &program.end()
}

/// Returns the section of a host at `url`, with further keys.
fn host(name: &str, url: &str, keys: &str) -> String {
    format!("[upstream.hosts.\"{name}\"]\nurl = \"{url}\"\n{keys}\n")
}

/// Returns an `upstream` section with a file of credentials.
fn with_credentials(directory: &Path, content: &[u8]) -> String {
    let file = directory.join("config.json");
    std::fs::write(&file, content).unwrap();
    format!("[upstream]\ncredentials_file = {file:?}\n")
}

#[test]
fn damaged_credentials_file_is_not_quoted() {
    let directory = tempfile::tempdir().unwrap();
    let registry = QuotingRegistry::start().unwrap();
    let url = format!("http://{}/basic/403/decoded", registry.address());
    let name = "private.test".to_owned();
    for planted in damaged_credentials(&name) {
        let sections = with_credentials(directory.path(), &planted.bytes) + &host(&name, &url, "");
        let output = output("", &sections, std::slice::from_ref(&name), &[]);
        assert!(
            output.contains("private.test refuses access"),
            "{}: {output}",
            planted.name
        );
        assert_hides(&output, &planted.secret, planted.name);
    }
}

#[test]
fn damaged_key_is_not_quoted() {
    let directory = tempfile::tempdir().unwrap();
    let registry = QuotingRegistry::start().unwrap();
    let made = rcgen::generate_simple_self_signed(vec!["a.test".to_owned()]).unwrap();
    let (certificate, key) = (made.cert.pem(), made.signing_key.serialize_pem());
    let url = format!("https://{}", registry.address());
    let hosts = hosts_with_damaged_keys(&url, &certificate, &key, directory.path()).unwrap();
    let output = output("", &hosts.sections, &hosts.names, &[]);
    assert!(output.contains("client_key"), "{output}");
    assert_hides(&output, &hosts.secrets[0], "a proxy with damaged keys");
}

#[test]
fn registry_cannot_make_the_proxy_repeat_credentials() {
    let directory = tempfile::tempdir().unwrap();
    let registry = QuotingRegistry::start().unwrap();
    let hosts = registry.hosts();
    let sections = with_credentials(directory.path(), hosts.credentials.as_bytes()) + &hosts.sections;
    let output = output("", &sections, &hosts.names, &[]);
    assert!(output.contains("refuses access"), "{output}");
    for secret in &hosts.secrets {
        assert_hides(&output, secret, "a proxy");
    }
}

#[test]
fn password_in_a_proxy_variable_is_not_revealed() {
    let registry = QuotingRegistry::start().unwrap();
    let address = registry.address();
    let direct = "direct.test".to_owned();
    let sections = host(&direct, &format!("http://{address}"), "");
    let behind = "behind.test".to_owned();
    for (value, expected) in [
        (format!("http://alice:{IN_URL}@{address}"), "407"),
        (format!("alice:{IN_URL}@{address}"), "407"),
        (format!("http://{IN_URL}@{address}"), "407"),
        (format!("https://alice:{IN_URL}@{address}"), "behind.test"),
        (format!("socks5://alice:{IN_URL}@{address}"), "behind.test"),
    ] {
        let variables = [("HTTPS_PROXY", value.as_str()), ("NO_PROXY", "")];
        let output = output("", &sections, std::slice::from_ref(&behind), &variables);
        assert!(output.contains(expected), "{output}");
        assert_hides(&output, SECRET, &value);
    }
    // These values are no valid proxies, so only a host that needs none is requested.
    for value in [
        format!("http://alice:{SECRET}@{address}"),
        format!("ftp://alice:{IN_URL}@{address}"),
        format!("http://alice:{IN_URL}@127.0.0.1:312800"),
        format!("http://alice:{IN_URL}"),
    ] {
        let variables = [
            ("HTTP_PROXY", value.as_str()),
            ("HTTPS_PROXY", &value),
            ("NO_PROXY", &value),
        ];
        let output = output("", &sections, std::slice::from_ref(&direct), &variables);
        assert!(output.contains("HTTPS_PROXY must be"), "{output}");
        assert_hides(&output, SECRET, &value);
    }
}

/// A URL with a password, in the right and in wrong places.
#[test]
fn password_in_a_configured_address_is_not_revealed() {
    let registry = QuotingRegistry::start().unwrap();
    let address = registry.address();
    let name = "private.test".to_owned();
    for login in [format!("alice:{IN_URL}"), format!("alice:{SECRET}"), IN_URL.to_owned()] {
        let url = format!("http://{login}@{address}");
        let at = |rest: &str| host(&name, &format!("http://{address}"), rest);
        for (top, sections) in [
            (format!("listen = [\"{url}\"]"), String::new()),
            (format!("listen = \"{url}\""), String::new()),
            (format!("admin = \"{url}\""), String::new()),
            (format!("reuse_port = \"{url}\""), String::new()),
            (format!("\"{url}\" = 1"), String::new()),
            (format!("upstream = \"{url}\""), String::new()),
            (format!("nodes = [\"{url}\"]"), String::new()),
            (String::new(), format!("[[nodes]]\nordinal = 0\nregistry = \"{url}\"")),
            (
                String::new(),
                format!("[[nodes]]\nordinal = \"{url}\"\nregistry = \"http://{address}\""),
            ),
            (String::new(), format!("[limits]\ndrain_seconds = \"{url}\"")),
            (String::new(), format!("[upstream]\nheader_timeout_ms = \"{url}\"")),
            (String::new(), format!("[upstream]\n\"{url}\" = {{ insecure = true }}")),
            (String::new(), format!("[upstream]\nhosts = \"{url}\"")),
            (String::new(), format!("[upstream.hosts]\n\"{name}\" = \"{url}\"")),
            (
                String::new(),
                format!("[upstream.hosts]\n{url} = {{ insecure = true }}"),
            ),
            (String::new(), format!("[upstream.hosts.{url}]\ninsecure = true")),
            (String::new(), format!("[upstream.hosts.\"{url}\"]\ninsecure = true")),
            (String::new(), format!("[upstream.hosts.\"{url}\"]\nurl = \"{url}\"")),
            (String::new(), host(&name, &url, "")),
            (String::new(), host(&name, &format!("{url}/v2/?token={IN_URL}"), "")),
            (String::new(), at(&format!("realms = [\"{url}\"]"))),
            (String::new(), at(&format!("realms = \"{url}\""))),
            (String::new(), at(&format!("insecure = \"{url}\""))),
            (String::new(), at(&format!("\"{url}\" = true"))),
        ] {
            // Without a rule, the proxy would connect to the host's own name.
            let has_rule = sections.contains(&format!("[upstream.hosts.\"{name}\"]"));
            let pulled = if has_rule { std::slice::from_ref(&name) } else { &[] };
            let output = output(&top, &sections, pulled, &[]);
            assert_hides(&output, SECRET, &format!("a proxy with {top}{sections}"));
        }
    }
}
