//! Follows the tutorial and the samples of the guides, and compares the output with the pages.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use kubernetes_e2e::manual::Terminal;
use kubernetes_e2e::{Fixture, Source};
use testkit::reference::{Step, assert_session, essence};

use super::{REGISTRY, new_cluster, remove_all, terminal};

/// The guides whose `console` blocks run after the tutorial, in this order.
const GUIDES: [&str; 2] = ["docs/guides/pin-and-remove.md", "docs/guides/archives.md"];
/// A reader takes a while to type the next command. So a command that only looks is repeated for this many seconds.
const LOOKS_MAX: usize = 30;
const LOOKING: [&str; 4] = [
    "kubectl get ",
    "kubectl kuik status",
    "kubectl kuik images",
    "kubectl kuik history",
];

#[test]
#[ignore = "needs the test cluster"]
fn tutorial_and_guides_show_what_their_commands_print() {
    let fixture = new_cluster();
    fixture.must(follow(&fixture));
    fixture.must(remove_all(&fixture));
}

fn follow(fixture: &Fixture) -> Result<()> {
    fixture.infra().publish_with("registry", "library/registry:2", 1)?;
    for image in ["nginx:1.26", "nginx:1.27", "redis:7.2", "redis:7.4"] {
        fixture.infra().publish(Source::Public, &format!("library/{image}"))?;
    }
    let terminal = terminal(fixture, "")?;
    let docker_hub = "docker://docker.io/";
    let skopeo = format!(
        "[[ $* != *{docker_hub}* ]] || set -- \"${{@/${{hub:={docker_hub}}}/docker://source.kuik.test/}}\" --src-tls-verify=false
         exec skopeo \"$@\""
    );
    terminal.replace("skopeo", &skopeo)?;

    // The guides need the installation, which the tutorial's last block removes.
    let mut clean_up = None;
    assert_session("docs/start/tutorial.md", |step| match step {
        Step::Script(script) if script.contains("helm uninstall") => clean_up.insert(script.to_owned()).clone(),
        Step::Script(script) => fixture.must(terminal.run(&script.replace(REGISTRY.0, REGISTRY.1))),
        Step::Command { typed, shown } => fixture.must(type_command(&terminal, typed, shown)),
    });
    for guide in GUIDES {
        assert_session(guide, |step| match step {
            Step::Script(_) => String::new(),
            Step::Command { typed, shown } => fixture.must(type_command(&terminal, typed, shown)),
        });
    }
    terminal.run(&clean_up.unwrap()).map(drop)
}

/// Returns what a command prints on a screen of 80 columns. Files that it writes go to the terminal's directory.
fn type_command(terminal: &Terminal<'_>, typed: &str, shown: &str) -> Result<String> {
    let run = || {
        terminal.run(&format!(
            "export PATH=$PWD/bin:$PATH COLUMNS=80\ncd $XDG_DATA_HOME\n{{ {typed}\n}} 2>&1"
        ))
    };
    let n_repeats = if LOOKING.iter().any(|start| typed.starts_with(start)) {
        LOOKS_MAX
    } else {
        0
    };
    let mut printed = run()?;
    for _ in 0..n_repeats {
        if essence(&printed) == essence(shown) {
            break;
        }
        sleep(Duration::from_secs(1));
        printed = run()?;
    }
    Ok(printed)
}
