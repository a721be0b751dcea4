//! The guide for sharing a cluster's cache.

use anyhow::Result;
use kubernetes_e2e::manual::{Terminal, block, fill_in};
use kubernetes_e2e::{Fixture, READY_DEADLINE, Source, wait};

const GUIDE: &str = "docs/guides/share.md";

#[test]
#[ignore = "long: 200 s, needs the test cluster"]
fn upgrade_opens_the_shared_port_and_a_rollback_closes_it() {
    let mut fixture = Fixture::own_with_kuik();
    fixture.must(follow_guide(&fixture));
    fixture.remove_kuik();
}

fn follow_guide(fixture: &Fixture) -> Result<()> {
    let (cluster, terminal) = (fixture.cluster(), Terminal::open(fixture.cluster())?);
    let run = |script: &str| terminal.run(&format!("cd $XDG_DATA_HOME\n{script}"));
    let node = cluster.kubectl(&[
        "get",
        "nodes",
        "--output=jsonpath={.items[0].status.addresses[0].address}",
    ])?;
    run(&format!(
        "openssl req -x509 -newkey rsa:2048 -nodes -keyout tls.key -out tls.crt -subj /CN=cache -addext subjectAltName=IP:{node}\n{}",
        block(GUIDE, "## Open the shared port", "sh")?
    ))?;
    let own = [
        ("docker.io, registry.corp", Source::Public.host()),
        ("LoadBalancer", "NodePort, nodePort: 30503"),
    ];
    let values = terminal.write(
        "values.yaml",
        &fill_in(&block(GUIDE, "## Open the shared port", "yaml")?, &own)?,
    )?;
    fixture
        .kuik()
        .upgrade(cluster, &["--values", &values], READY_DEADLINE)?;

    let image = fixture.infra().publish(Source::Public, "shared:1")?;
    let pull = format!("SSL_CERT_FILE=tls.crt skopeo --insecure-policy copy docker://{node}:30503/{image} dir:pulled");
    let with_login = format!("{pull} --src-creds ci:$(cat token)");
    wait::until(READY_DEADLINE / 10, "the Service", || run(&with_login).map(Some))?;
    run(&format!(
        "{pull} --src-creds ci:wrong 2>&1 | tee /dev/stderr | grep 'token is wrong'"
    ))?;

    fixture.kuik().rollback(cluster, READY_DEADLINE)?;
    run(&format!(
        "kubectl -n kuik-system delete secret kuik-share kuik-accounts; ! {with_login}"
    ))
    .map(drop)
}
