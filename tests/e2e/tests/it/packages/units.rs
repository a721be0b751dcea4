//! Tests of the systemd units. systemd checks them but does not run here: the test starts their commands as their user.

use super::root::{Root, Service};
use super::{
    INSTALL, SOURCE_PORT, VERSION, assert_cluster_caches_a_pull, assert_pull_is_like_a_direct_one, root_with_packages,
};

const UNITS: &str = "kuik.service kuik-cache-node.service kuik-proxy.service";
const HOST: &str = "source.kuik.test";

#[test]
#[ignore = "long: 120 s, needs namespaces"]
fn units_of_the_debian_package_serve_pulls_with_the_shipped_configuration() {
    let root = root_with_packages("tools");
    root.run(INSTALL);
    root.run("dpkg --listfiles kuik | grep /usr/share/doc/kuik/docs/runbooks/lost-disk.md");
    assert_units_are_valid(&root);
    assert_eq!(enabled_units(&root), "", "the install enables nothing");
    let source = root.serve(
        &format!("kuik demo-source --listen 127.0.0.1:{SOURCE_PORT}"),
        SOURCE_PORT,
    );
    // The proxy of kuik-proxy.service does not learn of the source, so only the cache node can serve its pull.
    root.run(&format!(
        r#"printf '[upstream.hosts."{HOST}"]\nurl = "http://127.0.0.1:{SOURCE_PORT}"\n' |
           tee --append /etc/kuik/kuik.toml /etc/kuik/cache-node.toml"#
    ));

    let (node, proxy) = (start(&root, "kuik-cache-node", 7443), start(&root, "kuik-proxy", 7444));
    [7443, 7444].into_iter().for_each(|port| wait_until_ready(&root, port));
    assert_pull_is_like_a_direct_one(&root, HOST);
    proxy.stop();
    node.stop();

    let cluster = start(&root, "kuik", 7439);
    assert_cluster_caches_a_pull(&root, &cluster, "kuik", HOST);
    cluster.stop();
    source.stop();

    root.run(&format!("systemctl enable {UNITS}"));
    assert_eq!(enabled_units(&root).lines().count(), 3);
    root.run("apt-get purge --yes kuik; test ! -e /etc/kuik");
    assert_eq!(enabled_units(&root), "");
}

#[test]
#[ignore = "long: 120 s, needs namespaces"]
fn units_of_the_tarball_are_found_below_usr_local() {
    let root = root_with_packages("tools");

    // The commands of docs/start/install.md.
    root.run(&format!(
        "tar -xf /tmp/dist/kuik-{VERSION}-linux-*.tar.gz -C /usr/local --strip-components=1 --no-overwrite-dir
         cp -r /usr/local/etc/kuik /etc/ && systemd-sysusers"
    ));

    assert_units_are_valid(&root);
    root.run("id kuik; test -f /etc/kuik/kuik.toml; systemctl enable kuik");
}

/// systemd only warns of a key or value that it does not know, so any output is a failure.
fn assert_units_are_valid(root: &Root) {
    assert_eq!(root.run(&format!("systemd-analyze verify {UNITS} 2>&1")), "");
}

fn enabled_units(root: &Root) -> String {
    root.run("find /etc/systemd -name 'kuik*'")
}

/// Starts the command of a unit as systemd would, but without its sandbox, and waits for its port.
fn start(root: &Root, name: &str, port: u16) -> Service {
    let unit = root.run(&format!("cat /usr/lib/systemd/system/{name}.service"));
    let value = |key: &str| unit.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    let (user, command) = (value("User").unwrap(), value("ExecStart").unwrap());
    if let Some(state) = value("StateDirectory") {
        root.run(&format!("install -d -m 700 -o {user} -g {user} /var/lib/{state}"));
    }
    let as_user = format!("setpriv --reuid {user} --regid {user} --init-groups --no-new-privs --reset-env");
    root.serve(&format!("{as_user} {command}"), port)
}

fn wait_until_ready(root: &Root, port: u16) {
    root.wait_for(&format!(
        r"exec 3<>/dev/tcp/127.0.0.1/{port}; printf 'GET /readyz HTTP/1.0\r\n\r\n' >&3; grep '^HTTP.* 200 ' <&3"
    ));
}
