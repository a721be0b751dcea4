//! Tests of what people install: the files of `make package`, and `cargo install`. Each gets a fresh Debian root.
//!
//! The times in the labels allow for building the roots, which the first of these tests on a machine does.

mod from_source;
mod release;
mod root;
mod units;

use std::path::Path;
use std::process::Command;

use root::{Root, Service};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const INSTALL: &str = "apt-get install --yes /tmp/dist/kuik_*.deb";
/// The port of a second copy of the demo's source registry.
const SOURCE_PORT: u16 = 5000;

#[test]
#[ignore = "long: 120 s, needs namespaces"]
fn debian_package_serves_a_pull_and_a_purge_leaves_only_the_data() {
    let root = root_with_packages("minimal");
    let before = files(&root);

    root.run(INSTALL);
    assert_demo_is_served(&root, "kuik");
    let depends = root.run("dpkg-query --show --showformat '${Depends}' kuik");
    root.run("apt-get purge --yes kuik");

    assert!(depends.contains("libc6 (>= "), "{depends}");
    let mut left = files(&root);
    left.retain(|file| !before.contains(file));
    assert_eq!(left, ["/var/lib/kuik"]);
}

#[test]
#[ignore = "long: 120 s, needs namespaces"]
fn tarballs_serve_a_pull_from_where_they_are_unpacked() {
    let root = root_with_packages("minimal");

    root.run(&format!("tar -xf /tmp/dist/kuik-{VERSION}-linux-*.tar.gz -C /opt"));
    assert_demo_is_served(&root, "/opt/kuik-*/bin/kuik");

    root.run("rm -r /opt/* /var/lib/kuik; tar -xf /tmp/dist/kuik-linux-*.tar.gz -C /opt");
    assert_demo_is_served(&root, "/opt/kuik");
    let plugin = root.run("tar -xf /tmp/dist/kuik-linux-*.tar.gz -C /srv kubectl-kuik; /srv/kubectl-kuik --help");
    assert!(plugin.contains("Usage: kubectl kuik"), "{plugin}");
}

#[test]
#[ignore = "long: 120 s, needs namespaces and an API server"]
fn debian_package_passes_lintian_and_brings_completions_and_man_pages() {
    let root = root_with_packages("tools");
    let kubectl = testkit::installed("KUIK_APISERVER").with_file_name("kubectl");
    std::fs::copy(kubectl, root.path("/usr/local/bin/kubectl")).unwrap();

    root.run("lintian --allow-root --fail-on error /tmp/dist/kuik_*.deb");
    root.run(INSTALL);

    let bash = ". /usr/share/bash-completion/bash_completion; __load_completion kuik; complete -p kuik";
    for (script, expected) in [
        (&*format!("bash -c '{bash}'"), "-F _kuik kuik"),
        (
            "zsh -c 'autoload compinit; compinit -D; autoload +X $_comps[kuik]; functions _kuik'",
            "'status:Show ",
        ),
        ("fish -c 'complete --do-complete \"kuik sta\"'", "status\tShow "),
        (
            "fish -c 'kubectl completion fish | source; complete --do-complete \"kubectl kuik status --output j\"'",
            "json\tJSON ",
        ),
        ("man kuik-up", "--demo"),
        ("man kubectl-kuik", "kuik-status(1)"),
        ("man kuik-proxy", "/etc/kuik/proxy.toml"),
    ] {
        let output = root.run(script);
        assert!(output.contains(expected), "{script}: {output}");
    }
}

/// Starts a root that has the packages of the tests' own programs in `/tmp/dist`.
fn root_with_packages(name: &str) -> Root {
    let root = Root::start(name);
    package_programs(&root.path("/tmp/dist"));
    root
}

fn package_programs(directory: &Path) {
    let programs = e2e::current_programs().unwrap();
    run(tool("package-programs").arg("--fast").arg(programs).arg(directory));
}

/// Runs `kuik up --demo` with the program `kuik`, and compares a pull through it with a direct one.
fn assert_demo_is_served(root: &Root, kuik: &str) {
    let source = root.serve(
        &format!("{kuik} demo-source --listen 127.0.0.1:{SOURCE_PORT}"),
        SOURCE_PORT,
    );
    let cluster = root.serve(&format!("{kuik} up --demo --data /var/lib/kuik"), 7439);
    assert_cluster_caches_a_pull(root, &cluster, kuik, "demo.kuik.local");
    cluster.stop();
    source.stop();
}

/// Pulls through a starting `kuik up`, and checks that its proxy did not bypass the cache nodes.
fn assert_cluster_caches_a_pull(root: &Root, cluster: &Service, kuik: &str, host: &str) {
    cluster.wait_for_output("kuik is up");
    assert_pull_is_like_a_direct_one(root, host);
    root.wait_for(&format!("{kuik} images --data /var/lib/kuik | grep demo/files"));
}

/// Compares every byte of a demo image, pulled through the proxy as an image of `host`, with the source's.
fn assert_pull_is_like_a_direct_one(root: &Root, host: &str) {
    let cached = root.pull(&format!("127.0.0.1:7439/{host}/demo/files:1"));
    let direct = root.pull(&format!("127.0.0.1:{SOURCE_PORT}/demo/files:1"));
    assert!(direct.path().join("manifest.json").exists());
    run(Command::new("diff").arg("-r").args([cached.path(), direct.path()]));
}

/// Lists the files of a root, without the records of dpkg and apt, and without the contents of kuik's data directory.
fn files(root: &Root) -> Vec<String> {
    let find = r"find / -xdev -regex '/var/\(log\|cache\|lib/apt\|lib/dpkg\|lib/kuik/.*\)' -prune -o -print";
    root.run(find).lines().map(str::to_owned).collect()
}

fn checkout() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
}

/// Returns a command for a script in `tools`.
fn tool(name: &str) -> Command {
    let mut command = Command::new(checkout().join("tools").join(name));
    command.current_dir(checkout());
    command
}

/// Runs a command that must succeed, and returns its output.
fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(
        output.status.success(),
        "{command:?}: {}\n{stdout}{stderr}",
        output.status
    );
    stdout.into_owned()
}
