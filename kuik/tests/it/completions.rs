//! Tests of the completions and the man pages. The long tests of the packages try them in zsh, fish and kubectl.

use std::os::unix::process::CommandExt;
use std::process::Command;

const KUIK: &str = env!("CARGO_BIN_EXE_kuik");

fn output_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns what bash offers at the end of a command line.
fn offered_by_bash(line: &str) -> String {
    let script = r#"source <("$0" completions bash)
        COMP_WORDS=("$@") COMP_CWORD=$(($# - 1))
        _kuik kuik "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"
        echo -n "${COMPREPLY[*]}""#;
    output_of(Command::new("bash").args(["-c", script, KUIK]).args(line.split(' ')))
}

/// Returns the answer to kubectl for the words after `kubectl kuik`, without the descriptions.
fn offered_to_kubectl(line: &str) -> String {
    let mut command = Command::new(KUIK);
    let answer = output_of(command.arg0("/usr/bin/kubectl_complete-kuik").args(line.split(' ')));
    let names: Vec<&str> = answer.lines().filter_map(|line| line.split('\t').next()).collect();
    names.join(" ")
}

#[test]
fn bash_completes_commands_flags_and_values() {
    assert_eq!(offered_by_bash("kuik sta"), "status");
    assert_eq!(offered_by_bash("kuik finalize-upgrade --kube"), "--kubeconfig");
    assert_eq!(offered_by_bash("kuik status --output j"), "json");
    assert_eq!(offered_by_bash("kuik demo"), "", "a hidden command");
}

#[test]
fn kubectl_gets_commands_flags_and_values() {
    for (line, expected) in [
        ("sta", "status :4"),
        ("demo", ":4"),
        ("blobs mo", "move :4"),
        ("explain nginx --kube", "--kubeconfig :4"),
        ("status --output ", "text wide json :4"),
        ("status --output=j", "json :4"),
        ("status --jobs --kubeconfig ", ":0"),
        ("blobs check -n move --con", "--context :4"),
        ("completions z", "zsh :4"),
        ("unknown --unknown x", ":4"),
    ] {
        assert_eq!(offered_to_kubectl(line), expected, "{line}");
    }
}

#[test]
fn every_visible_command_has_a_man_page() {
    let directory = tempfile::tempdir().unwrap();
    let pages = directory.path().join("man1");

    output_of(Command::new(KUIK).arg("man").arg(&pages));

    let page = |name: &str| std::fs::read_to_string(pages.join(name));
    assert!(page("kuik.1").unwrap().contains(r"kuik\-status(1)"));
    assert!(page("kuik-blobs-move.1").unwrap().contains(r"\-\-to"));
    assert!(page("kuik-demo-source.1").is_err());
}

#[test]
fn plugin_calls_itself_kubectl_kuik() {
    let help = output_of(Command::new(env!("CARGO_BIN_EXE_kubectl-kuik")).arg("--help"));
    assert!(help.contains("Usage: kubectl kuik"), "{help}");
}
