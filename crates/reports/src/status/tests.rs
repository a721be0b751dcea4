//! Tests of how the reports of several nodes are merged.

use proto::report::ScrubStatus;
use proto::worker::{WorkerFailure, WorkerState, WorkerStatus};
use testkit::node_status;

use super::*;
use crate::client::RequestError;

fn answer(status: NodeStatus) -> Answer<NodeStatus> {
    let node = format!("node-{}", status.ordinal);
    Answer {
        node,
        result: Ok(status),
    }
}

fn unreachable(ordinal: u32) -> Answer<NodeStatus> {
    let result = Err(RequestError::Unreachable("connection refused".to_owned()));
    Answer {
        node: format!("node-{ordinal}"),
        result,
    }
}

fn healthy(ordinals: std::ops::Range<u32>) -> Vec<Answer<NodeStatus>> {
    ordinals.map(|ordinal| answer(node_status(ordinal))).collect()
}

#[test]
fn advice_for_a_failing_registry_depends_on_the_kind_and_is_printed_once() {
    for (kind, expected) in [
        (Some("host_settings"), Some("[upstream.hosts.\"HOST\"]")),
        (Some("missing_credentials"), Some("credentials_file = ")),
        (Some("of_a_later_release"), None),
        (None, None),
    ] {
        let node = |ordinal| {
            let cause = format!("reg.test fails for node-{ordinal}; add it to ca_files");
            let sources = serde_json::json!([{"registry": "reg.test", "cause": cause, "kind": kind}]);
            answer(NodeStatus {
                sources: serde_json::from_value(sources).unwrap(),
                ..node_status(ordinal)
            })
        };
        let text = merge((0..3).map(node).collect()).to_string();
        assert!(text.contains(expected.unwrap_or("reg.test fails")), "{text}");
        assert_eq!(
            text.matches("kuik up --config").count(),
            usize::from(expected.is_some()),
            "{text}"
        );
    }
}

#[test]
fn failure_is_dropped_if_another_node_has_reached_the_registry_since() {
    let failure = |repository: Option<&str>, failed_ms_ago| SourceTrouble {
        registry: "reg.test".to_owned(),
        repository: repository.map(str::to_owned),
        cause: "reg.test fails".to_owned(),
        kind: None,
        asked_for: None,
        failed_ms_ago,
    };
    let sources = vec![
        failure(None, Some(3000)),
        failure(None, Some(1000)),
        failure(None, None),
        failure(Some("reg.test/app"), Some(3000)),
        failure(Some("reg.test/other"), Some(3000)),
    ];
    let failing = NodeStatus {
        sources: sources.clone(),
        ..node_status(0)
    };
    let reaching = NodeStatus {
        answered: vec![SourceAnswer {
            registry: "reg.test".to_owned(),
            repository: "reg.test/app".to_owned(),
            answered_ms_ago: 2000,
        }],
        ..node_status(1)
    };
    let source_failures_now = source_failures(&[answer(failing.clone()), answer(reaching)]);
    assert_eq!(source_failures_now, [&sources[2], &sources[4]].map(Clone::clone));
    assert_eq!(source_failures(&[answer(failing)]).len(), 3, "the same cause once");
}

#[test]
fn failure_is_limited_to_one_repository_if_others_are_served() {
    let failed = |repository: Option<&str>| SourceTrouble {
        registry: "reg.test".to_owned(),
        repository: repository.map(str::to_owned),
        cause: "reg.test fails: it answered with status 500".to_owned(),
        kind: None,
        asked_for: Some("reg.test/broken".to_owned()),
        failed_ms_ago: Some(3000),
    };
    let failing = NodeStatus {
        sources: vec![failed(None)],
        ..node_status(0)
    };
    for (repository, left) in [
        ("reg.test/fine", vec![failed(Some("reg.test/broken"))]),
        ("reg.test/broken", vec![]),
    ] {
        let reaching = NodeStatus {
            answered: vec![SourceAnswer {
                registry: "reg.test".to_owned(),
                repository: repository.to_owned(),
                answered_ms_ago: 10,
            }],
            ..node_status(1)
        };
        assert_eq!(
            source_failures(&[answer(failing.clone()), answer(reaching)]),
            left,
            "{repository}"
        );
    }
}

#[test]
fn node_is_not_degraded_by_a_registry_that_is_down() {
    let reasons = |registry: &str| vec![proto::report::reason_about_source(registry) + "cannot be used"];
    let node = |registry: &str, sources: &[&str]| NodeStatus {
        degraded: reasons(registry),
        sources: sources
            .iter()
            .map(|registry| SourceTrouble {
                registry: (*registry).to_owned(),
                repository: None,
                cause: "it fails".to_owned(),
                kind: None,
                asked_for: None,
                failed_ms_ago: Some(10),
            })
            .collect(),
        ..node_status(0)
    };
    let state = |node: NodeStatus| merge(vec![answer(node)]).nodes[0].state;
    assert_eq!(state(node("reg.test", &[])), MemberState::Ok);
    assert_eq!(state(node("reg.test", &["reg.test"])), MemberState::Ok);
}

#[test]
fn cluster_with_a_majority_on_one_machine_cannot_lose_it() {
    let status = |machines: [&str; 3]| {
        let mut status = merge(healthy(0..3));
        let pods = (0..)
            .zip(machines)
            .map(|(at, machine)| (format!("r-{at}"), machine.to_owned()));
        status.check_machines(&pods.collect::<Vec<_>>(), "kuik");
        status
    };
    assert_eq!(status(["a", "b", "c"]), merge(healthy(0..3)));
    let shared = status(["a", "b", "a"]);
    assert_eq!(shared.failure_tolerance, Some(0));
    let text = shared.to_string();
    assert!(
        text.contains("are up, but none may fail\n") && text.contains("cannot lose machine a,"),
        "{text}"
    );
    assert!(text.ends_with("kubectl --namespace kuik delete pod r-2\n"), "{text}");
}

#[test]
fn warning_of_several_nodes_is_printed_once() {
    let warning = "credentials_file \"/etc/kuik/config.json\": quay.io: auth is no base64";
    let warned = |ordinal| NodeStatus {
        warnings: vec![warning.to_owned()],
        ..node_status(ordinal)
    };
    let status = merge((0..3).map(|ordinal| answer(warned(ordinal))).collect());
    assert_eq!(status.to_string().matches(warning).count(), 1, "{status}");
    assert_eq!(
        serde_json::to_value(&status).unwrap()["warnings"],
        serde_json::json!([warning])
    );
}

#[test]
fn healthy_cluster_has_leader_quorum_and_all_replicas() {
    let status = merge(healthy(0..3));
    assert_eq!((status.leader, status.term, status.quorum), (Some(1), Some(4), true));
    let all = ReplicaStatus {
        expected: 12,
        missing: 0,
        missing_bytes: 0,
        complete: true,
    };
    assert_eq!(status.replicas, all);
    assert!(
        status
            .nodes
            .iter()
            .all(|node| node.state == MemberState::Ok && node.lag == Some(0))
    );
}

#[test]
fn unreachable_node_is_listed_and_its_replicas_do_not_count() {
    let mut answers = healthy(0..2);
    answers.push(unreachable(2));
    let status = merge(answers);
    assert!(status.quorum);
    assert_eq!(status.failure_tolerance, Some(0), "the leader has not noticed it yet");
    assert!(!status.replicas.complete);
    assert_eq!(status.nodes[2].state, MemberState::Unreachable);
    for part in ["unreachable", "not counting 1 cache node without"] {
        assert!(status.to_string().contains(part), "{status}");
    }
}

#[test]
fn lost_volume_is_named_beside_the_node_that_is_down_because_of_it() {
    let replacement = "kubectl --namespace kuik delete --wait=false pvc/data-2 pod/node-2";
    let lost = |pod: &str| LostVolume {
        pod: pod.to_owned(),
        volume: "disk-1".to_owned(),
        machine: "worker-3".to_owned(),
        replacement: replacement.to_owned(),
    };
    let mut answers = healthy(0..2);
    // The first node runs again, which the controller has not noticed yet.
    answers[1].result.as_mut().unwrap().lost_volumes = vec![lost("node-0"), lost("node-2")];
    answers.push(unreachable(2));
    let status = merge(answers);
    let text = status.to_string();
    let [.., heading, down] = text.lines().collect::<Vec<_>>()[..] else {
        panic!("{text}")
    };
    assert_eq!(heading, "PROBLEMS OF CACHE NODES");
    assert!(
        down.contains("disk-1 is on worker-3,") && down.ends_with(replacement),
        "{text}"
    );
    let json = serde_json::to_value(&status).unwrap();
    assert_eq!(json["nodes"][2]["lost_volume"]["machine"], "worker-3");
    assert!(json["nodes"][0].get("lost_volume").is_none(), "{json}");
}

#[test]
fn missing_replicas_are_listed_with_their_size() {
    let mut replicating = node_status(1);
    (replicating.copies.missing, replicating.copies.missing_bytes) = (3, 5 << 20);
    let status = merge(vec![answer(node_status(0)), answer(replicating)]);
    assert!(!status.replicas.complete);
    let text = status.to_string();
    assert!(
        text.contains("replicas      5 of 8 blob replicas exist, 5.0 MiB missing"),
        "{text}"
    );
}

#[test]
fn quorum_needs_a_majority_of_voters_and_the_leader() {
    assert!(!merge(vec![answer(node_status(0)), unreachable(1), unreachable(2)]).quorum);
    assert!(!merge(vec![unreachable(0), answer(node_status(1)), answer(node_status(2))]).quorum);
}

#[test]
fn recover_is_named_only_without_a_quorum() {
    let names_recover = |answers| merge(answers).to_string().contains("kuik recover");
    assert!(names_recover(vec![
        answer(node_status(0)),
        unreachable(1),
        unreachable(2)
    ]));
    assert!(!names_recover(healthy(0..3)));
}

#[test]
fn leader_is_that_of_the_newest_term() {
    let mut old = node_status(0);
    old.term = 3;
    let mut new = node_status(1);
    (new.term, new.leader) = (5, Some(2));
    let status = merge(vec![answer(old), answer(new)]);
    assert_eq!((status.leader, status.term), (Some(2), Some(5)));
}

#[test]
fn lag_is_measured_against_the_longest_log() {
    let mut behind = node_status(1);
    (behind.last_log_index, behind.applied_index) = (80, 75);
    let status = merge(vec![answer(node_status(0)), answer(behind)]);
    assert_eq!(status.nodes[1].lag, Some(15));
}

#[test]
fn fills_are_listed_with_their_node_and_progress() {
    let mut filling = node_status(1);
    filling.fills.push(FillProgress {
        digest: "sha256:0123456789abcdef".to_owned(),
        repository: "docker.io/library/nginx".to_owned(),
        bytes_done: 1 << 20,
        bytes_total: Some(4 << 20),
        source: "upstream".to_owned(),
        started_ms_ago: 3000,
    });
    let mut status = merge(vec![answer(node_status(0)), answer(filling)]);
    assert_eq!(status.fills[0].node, "node-1");
    let text = status.to_string();
    assert!(text.contains("1.0 MiB of 4.0 MiB (25 %)"), "{text}");

    status.fills = vec![status.fills[0].clone(); 400];
    let text = status.to_string();
    assert_eq!(text.matches("library/nginx").count(), 20);
    assert!(text.ends_with("\nand 380 more; --output json lists all\n"), "{text}");
}

#[test]
fn json_form_is_stable() {
    let json = serde_json::to_value(merge(healthy(0..3))).unwrap();
    let keys: Vec<_> = json.as_object().unwrap().keys().map(String::as_str).collect();
    let promised = [
        "cluster_id",
        "copies",
        "desired_images",
        "failure_tolerance",
        "fills",
        "leader",
        "learners",
        "nodes",
        "quorum",
        "sources",
        "term",
        "voters",
        "warnings",
    ];
    assert_eq!(keys, promised);
    assert_eq!(json["nodes"][0]["state"], "ok");
    assert_eq!(json["nodes"][0]["status"]["role"], "leader");
    assert_eq!(json["copies"]["expected"], 12);
    assert_eq!(json["desired_images"], 7);
}

#[test]
fn process_id_and_raft_id_have_separate_columns() {
    let mut status = merge(healthy(0..3));
    status.nodes[1].pid = Some(4242);
    assert!(!status.to_string().contains("PID"), "{status}");
    let text = format!("{status:#200}");
    let lines: Vec<_> = text.lines().skip_while(|line| !line.starts_with("NODE")).collect();
    assert!(lines[0].starts_with("NODE    PID   RAFT ID"), "{text}");
    assert!(lines[2].starts_with("node-1  4242  2 "), "{text}");
    assert!(lines[3].starts_with("node-2  -     3 "), "{text}");
}

#[test]
fn number_of_nodes_that_can_be_lost_is_that_of_the_leader() {
    let mut answers = healthy(0..3);
    let text = merge(answers.clone()).to_string();
    assert!(
        text.starts_with("Cache:      healthy; 3 of 3 cache nodes are up, and 1 may fail\n"),
        "{text}"
    );
    let at_risk = NodeStatus {
        failure_tolerance: Some(0),
        ..node_status(0)
    };
    answers[0] = answer(at_risk);
    let text = merge(answers.clone()).to_string();
    assert!(
        text.contains("at risk; 3 of 3 cache nodes are up, but none may fail"),
        "{text}"
    );
    answers[0].result.as_mut().unwrap().copies_per_blob = Some(1);
    let text = merge(answers).to_string();
    assert!(text.contains("redundancy    each blob has one replica"), "{text}");
    let alone = merge(healthy(0..1)).to_string();
    assert!(alone.contains("the only cache node is up"), "{alone}");
}

#[test]
fn without_desired_images_missing_replicas_of_any_image_count() {
    let tolerance = |n_lacking: usize, desired_images: u64| {
        let nodes = (0..5).map(|ordinal| {
            let mut status = node_status(ordinal);
            status.desired_images = desired_images;
            (status.voters, status.failure_tolerance) = (vec![1, 2, 3, 4, 5], Some(2));
            status.copies.missing = u64::from((ordinal as usize) < n_lacking);
            answer(status)
        });
        merge(nodes.collect()).failure_tolerance
    };
    assert_eq!(
        [0, 1, 2, 5].map(|n_lacking| tolerance(n_lacking, 0)),
        [Some(2), Some(1), Some(0), Some(0)]
    );
    assert_eq!(
        tolerance(5, 1),
        Some(2),
        "the nodes have counted the replicas of that image"
    );
}

#[test]
fn disks_are_mentioned_only_if_blobs_were_bad_or_are_not_checked_in_time() {
    let scrub = |bad_copies: u64, overdue| ScrubStatus {
        percent: 40,
        began_ms_ago: 31 * 24 * 3600 * 1000,
        overdue,
        bad_copies,
        bad_copy_found_ms_ago: (bad_copies > 0).then_some(180_000),
    };
    let mut answers = healthy(0..3);
    answers[0].result.as_mut().unwrap().scrub = Some(scrub(0, false));
    let text = format!("{:#200}", merge(answers.clone()));
    assert!(
        !text.contains("disks") && text.contains("SCRUB") && text.contains(" 40 %"),
        "{text}"
    );
    answers[1].result.as_mut().unwrap().scrub = Some(scrub(12, false));
    answers[2].result.as_mut().unwrap().scrub = Some(scrub(0, true));
    let text = merge(answers).to_string();
    let line = "\ndisks         node-1: 12 blobs were corrupt or missing, found 3 min ago; \
                node-2: only 40 % checked in 31 d\n";
    assert!(text.contains(line), "{text}");
}

#[test]
fn removed_images_that_stay_for_a_day_are_mentioned() {
    let mut answers = healthy(0..3);
    assert!(!merge(answers.clone()).to_string().contains("removed images"));
    answers[1].result.as_mut().unwrap().kept_removed_images = Some(40);
    let text = merge(answers).to_string();
    assert!(
        text.contains("\nretained      40 removed images stay for a day"),
        "{text}"
    );
}

#[test]
fn replicas_are_not_called_complete_while_a_node_counts_them() {
    let answers = (0..3).map(|ordinal| Answer {
        node: format!("node-{ordinal}"),
        result: Ok(NodeStatus {
            is_counting: ordinal > 0,
            desired_images: 0,
            failure_tolerance: Some(1),
            ..node_status(ordinal)
        }),
    });

    let status = merge(answers.collect());

    assert_eq!((status.replicas.complete, status.failure_tolerance), (false, Some(0)));
    assert!(status.to_string().contains("replicas      being counted\n"), "{status}");
}

#[test]
fn job_that_keeps_failing_is_listed_and_the_others_only_on_request() {
    let job = |name: &str, failing_s: Option<u64>| WorkerStatus {
        name: name.to_owned(),
        state: WorkerState::Idle,
        since_ms_ago: 1000,
        failure: failing_s.map(|seconds| WorkerFailure {
            error: "the replicated state is unreadable".to_owned(),
            since_ms_ago: seconds * 1000,
        }),
    };
    let workers = vec![job("scrub", None), job("layout", Some(2)), job("uploads", Some(300))];
    let mut status = merge(vec![answer(NodeStatus {
        workers,
        ..node_status(0)
    })]);
    let text = status.to_string();
    assert!(text.contains("jobs          1 failing"), "{text}");
    let row = text.lines().find(|line| line.starts_with("uploads")).unwrap();
    let words: Vec<_> = row.split_whitespace().collect();
    assert_eq!(
        words.join(" "),
        "uploads node-0 failing 5 min the replicated state is unreadable"
    );
    assert!(!text.contains("scrub") && !text.contains("layout"), "{text}");

    status.lists_all_jobs = true;
    assert!(
        status
            .to_string()
            .lines()
            .any(|line| line.starts_with("scrub") && line.contains("idle"))
    );
    assert!(
        !merge(vec![answer(node_status(0))]).to_string().contains("jobs"),
        "an earlier release"
    );
}

#[test]
fn view_of_a_recovered_cluster_counts_although_its_term_is_lower() {
    let recovered = NodeStatus {
        epoch: Some(2),
        term: 1,
        leader: Some(2),
        voters: vec![2],
        ..node_status(1)
    };
    let status = merge(vec![answer(node_status(0)), answer(recovered)]);
    assert_eq!((status.leader, status.quorum), (Some(2), true));
}

#[test]
fn node_may_stop_only_if_the_other_nodes_are_enough() {
    let verdicts = |answers: Vec<Answer<NodeStatus>>, failure_tolerance| {
        let answers = answers.into_iter().map(|mut answer| {
            answer
                .result
                .iter_mut()
                .for_each(|status| status.failure_tolerance = Some(failure_tolerance));
            answer
        });
        let nodes = merge(answers.collect()).nodes.into_iter();
        nodes
            .map(|node| (node.may_stop.safe, node.may_stop.reason))
            .collect::<Vec<_>>()
    };
    assert!(verdicts(healthy(0..3), 1).iter().all(|(safe, _)| *safe));
    let lacking = verdicts(healthy(0..3), 0);
    assert!(
        lacking.iter().all(|(safe, why)| !safe && why.contains("only replica")),
        "{lacking:?}"
    );

    let one_down = verdicts([healthy(0..2), vec![unreachable(2)]].concat(), 0);
    assert_eq!(one_down[0], (false, "the other nodes would have no quorum".to_owned()));
    assert!(one_down[2].0, "{one_down:?}");
    let mut single_replicas = [healthy(0..2), vec![unreachable(2)]].concat();
    single_replicas[0].result.as_mut().unwrap().copies_per_blob = Some(1);
    assert!(!verdicts(single_replicas, 0)[2].0);
    let two_down = verdicts(vec![answer(node_status(0)), unreachable(1), unreachable(2)], 0);
    assert!(two_down.iter().all(|(safe, _)| !safe), "{two_down:?}");

    let mut with_learner = healthy(0..2);
    with_learner
        .iter_mut()
        .flat_map(|answer| &mut answer.result)
        .for_each(|status| status.voters = vec![1]);
    let safe: Vec<bool> = verdicts(with_learner, 0).into_iter().map(|(safe, _)| safe).collect();
    assert_eq!(safe, [false, true]);

    let mut shared = merge(healthy(0..3));
    let machines = [("node-0", "a"), ("node-1", "b"), ("node-2", "a")];
    shared.check_machines(
        &machines.map(|(pod, machine)| (pod.to_owned(), machine.to_owned())),
        "kuik",
    );
    let safe: Vec<bool> = shared.nodes.iter().map(|node| node.may_stop.safe).collect();
    assert_eq!(safe, [false, true, false]);
}

#[test]
fn backlog_names_the_work_that_is_left() {
    let backlog = |change: &dyn Fn(&mut NodeStatus)| {
        let mut answers = healthy(0..3);
        change(answers[0].result.as_mut().unwrap());
        merge(answers)
            .backlog
            .map(|backlog| format!("{}: {}", backlog.work, backlog.detail))
    };
    let with_store = |home: &str, waiting: u64| {
        let store = serde_json::json!({
            "home": home, "objects": {"count": 7, "bytes": 70}, "bootstrap": 0,
            "has_loose_objects": false, "waiting": waiting,
        });
        backlog(&|status| status.object_store = serde_json::from_value(store.clone()).unwrap())
    };
    assert_eq!(backlog(&|_| ()), None);
    let missing = backlog(&|status| (status.copies.missing, status.copies.missing_bytes) = (2, 2048));
    assert_eq!(missing.unwrap(), "replicating blobs: 2 replicas (2.0 KiB) left");
    assert_eq!(
        backlog(&|status| status.is_counting = true).unwrap(),
        "waiting for nodes: node-0"
    );
    assert_eq!(
        backlog(&|status| status.learners = vec![4]).unwrap(),
        "removing nodes: 4 members, 3 wanted"
    );
    assert_eq!(with_store("store", 1).unwrap(), "uploading blobs: 1 blob left");
    assert_eq!(
        with_store("nodes", 0).unwrap(),
        "moving blobs to the nodes: 7 blobs left"
    );
    assert_eq!(with_store("store", 0), None);
}

#[test]
fn status_shows_what_each_node_sends_and_how_many_downloads_wait() {
    let mut answers = healthy(0..3);
    assert!(!merge(answers.clone()).to_string().contains("queue"));
    answers[1].result.as_mut().unwrap().load = Some(proto::report::Load {
        readers: 12,
        sent_bytes: 900,
        sent_bytes_per_second: 250,
        queued_fills: 7,
    });
    let text = format!("{:#200}", merge(answers));
    let row = |name| text.lines().find(|line| line.starts_with(name)).unwrap().trim_end();
    assert!(row("node-1").ends_with("900 B  250 B/s, 12 readers"), "{text}");
    assert!(row("node-2").ends_with('-'), "an earlier release: {text}");
    assert!(row("queue").contains("7 downloads waiting on node-1"), "{text}");
}

#[test]
fn status_shows_the_version_of_each_node_during_an_upgrade() {
    let mut answers = healthy(0..3);
    answers[2].result.as_mut().unwrap().version = Some("0.3.0+0a1b2c3d".to_owned());
    let text = format!("{:#200}", merge(answers));
    let row = |name| text.lines().find(|line| line.starts_with(name)).unwrap();
    assert!(
        row("node-1").ends_with(" <0.3.0") && row("node-2").ends_with(" 0.3.0+0a1b2c3d"),
        "{text}"
    );
}

#[test]
fn node_is_degraded_only_if_it_cannot_reach_a_node_that_is_up() {
    let cut_off = NodeStatus {
        degraded: vec![reason_about_peer(1)],
        ..node_status(0)
    };
    let state = |other| merge(vec![answer(cut_off.clone()), other]).nodes[0].state;
    assert_eq!(state(unreachable(1)), MemberState::Ok);
    assert_eq!(state(answer(node_status(1))), MemberState::Degraded);
}
