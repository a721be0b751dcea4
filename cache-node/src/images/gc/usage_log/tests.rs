use meta::{CollectGarbage, CommitBlob, CompleteManifest, Gen, NodeId, PromoteTag};

use super::super::fixture::{State, manifest, put_image, reference};
use super::*;

const RECORDED_EVERY_S: u64 = 30;

fn content(version: u8) -> Vec<u8> {
    manifest([b"config", &[version]])
}

fn digest(version: u8) -> Digest {
    Digest::sha256(&content(version))
}

fn by_digest(version: u8) -> ImageReference {
    format!("{}@{}", reference(1).repository, digest(version))
        .parse()
        .unwrap()
}

fn log() -> UsageLog {
    UsageLog::new(Rules::new(3600, None))
}

/// Requests the first version by this reference, through a proxy.
fn pull(state: &State, image: &ImageReference) -> UsageLog {
    request(state, image, false)
}

fn request(state: &State, image: &ImageReference, is_direct: bool) -> UsageLog {
    let (log, name) = (log(), (&image.repository, &image.manifest()));
    log.note(&state.records, name, &digest(1), is_direct).unwrap();
    log
}

/// Returns what a node records in the seconds after a request.
async fn recorded(state: &State, log: &UsageLog) -> News {
    tokio::time::advance(UsageRecorder::INTERVAL).await;
    let now_ms = view::cluster(&state.records).unwrap().unwrap().logical_now_ms;
    log.take_news(&state.records, now_ms + 2500).unwrap()
}

async fn used_by(state: &State, image: &ImageReference) -> Vec<ImageReference> {
    recorded(state, &pull(state, image)).await.used
}

fn collect(state: &mut State, elapsed_s: u64, removed: Option<usize>) {
    let images = removed.and_then(|number| state.unused(number)).into_iter().collect();
    state.apply(Command::CollectGarbage(CollectGarbage {
        elapsed_s,
        images,
        delayed_through_s: None,
    }));
}

fn commit(state: &mut State, blob: &[u8]) {
    state.apply(Command::CommitBlob(CommitBlob {
        digest: Digest::sha256(blob),
        size: blob.len() as u64,
        generation: Gen {
            epoch: 1,
            node: NodeId::new(1),
            boot_count: 1,
            counter: 1,
        },
        repository: reference(1).repository,
        collection: view::last_collection(&state.records).unwrap(),
    }));
}

/// Lets the tag serve a version.
fn serve(state: &mut State, version: u8) {
    state.apply(put_image(1, content(version)));
    commit(state, b"config");
    commit(state, &[version]);
    state.apply(Command::CompleteManifest(CompleteManifest {
        digest: digest(version),
        children: Vec::new(),
    }));
    state.apply(Command::PromoteTag(PromoteTag {
        repository: reference(1).repository,
        tag: reference(1).tag.unwrap(),
        candidate: digest(version),
        children: Vec::new(),
        versions_kept: Some(2),
    }));
}

fn note(state: &mut State, used: &[ImageReference], released: &[ImageReference]) {
    let (used, released) = (used.to_vec(), released.to_vec());
    state.apply(Command::NoteUsage(NoteUsage { used, released }));
}

#[tokio::test(start_paused = true)]
async fn use_is_recorded_twice_a_minute() {
    let mut state = State::new();
    assert_eq!(used_by(&state, &reference(1)).await, [], "it is being stored");
    serve(&mut state, 1);
    assert_eq!(used_by(&state, &reference(1)).await, []);
    collect(&mut state, RECORDED_EVERY_S, None);
    assert_eq!(used_by(&state, &reference(1)).await, [reference(1)]);
}

#[tokio::test(start_paused = true)]
async fn earlier_pull_cancels_no_removal_in_a_new_cluster() {
    let mut state = State::before_first_gc_run(FeatureLevel::SUPPORTED);
    serve(&mut state, 1);
    let log = pull(&state, &reference(1));
    note(&mut state, &[], &[reference(1)]);
    assert_eq!(log.take_news(&state.records, now_ms()).unwrap(), News::default());
}

#[tokio::test(start_paused = true)]
async fn earlier_pull_cancels_no_removal_if_the_uptime_jumps_at_a_gc_run() {
    let mut state = State::new();
    serve(&mut state, 1);
    let log = pull(&state, &reference(1));
    note(&mut state, &[], &[reference(1)]);
    collect(&mut state, 2, None);
    assert_eq!(recorded(&state, &log).await, News::default());
}

#[tokio::test(start_paused = true)]
async fn pull_right_after_a_removal_cancels_it() {
    for image in [reference(1), by_digest(1)] {
        let (mut state, images) = (State::new(), std::slice::from_ref(&image));
        serve(&mut state, 1);
        note(&mut state, images, images);
        let now_ms = view::cluster(&state.records).unwrap().unwrap().logical_now_ms;
        let news = pull(&state, &image).take_news(&state.records, now_ms).unwrap();
        assert_eq!(news.used, images);
    }
}

#[tokio::test(start_paused = true)]
async fn pull_through_a_node_that_is_behind_cancels_an_older_removal() {
    let mut state = State::new();
    serve(&mut state, 1);
    let log = pull(&state, &reference(1));
    note(&mut state, &[], &[reference(1)]);
    collect(&mut state, 60, None);
    assert_eq!(recorded(&state, &log).await.used, [reference(1)]);
}

/// Returns the commands for a pull of an image whose last recorded use is old.
async fn commands_for_pull(state: &mut State, image: &ImageReference) -> Vec<Command> {
    collect(state, RECORDED_EVERY_S, None);
    let used = used_by(state, image).await;
    assert_eq!(used, std::slice::from_ref(image));
    usage_commands(&state.records, used).unwrap()
}

fn usage(state: &State, image: &ImageReference) -> Usage {
    view::usage(&state.records, image).unwrap().unwrap()
}

#[tokio::test(start_paused = true)]
async fn removal_that_overtakes_the_record_of_a_pull_holds_until_a_later_pull() {
    for image in [reference(1), by_digest(1)] {
        let (mut state, images) = (State::new(), std::slice::from_ref(&image));
        serve(&mut state, 1);
        note(&mut state, images, &[]);
        let commands = commands_for_pull(&mut state, &image).await;
        note(&mut state, &[], images);
        for command in commands {
            state.apply(command);
        }
        assert!(usage(&state, &image).released_at_s.is_some(), "{image}");
        for command in commands_for_pull(&mut state, &image).await {
            state.apply(command);
        }
        assert_eq!(usage(&state, &image).released_at_s, None, "{image}");
    }
}

#[tokio::test(start_paused = true)]
async fn pull_renews_the_last_use_during_and_after_an_upgrade() {
    for level in [FeatureLevel::VERSIONS, FeatureLevel::SUPPORTED] {
        let mut state = State::of_level(level);
        serve(&mut state, 1);
        let before_s = usage(&state, &reference(1)).used_at_s;
        for command in commands_for_pull(&mut state, &reference(1)).await {
            state.apply(command);
        }
        assert!(usage(&state, &reference(1)).used_at_s > before_s, "{level}");
    }
}

#[tokio::test(start_paused = true)]
async fn image_that_is_removed_while_it_is_pulled_is_stored_again() {
    let mut state = State::new();
    serve(&mut state, 1);
    let log = pull(&state, &reference(1));
    collect(&mut state, 0, Some(1));
    assert_eq!(recorded(&state, &log).await.removed, [(reference(1), digest(1))]);
}

#[tokio::test(start_paused = true)]
async fn pull_by_digest_is_recorded_once_its_manifest_is_even_if_a_tag_has_it() {
    let mut state = State::new();
    let log = pull(&state, &by_digest(1));
    assert_eq!(recorded(&state, &log).await.used, []);
    serve(&mut state, 1);
    assert_eq!(recorded(&state, &log).await.used, [by_digest(1)]);
    note(&mut state, &[by_digest(1)], &[]);
    assert_eq!(used_by(&state, &by_digest(1)).await, []);
}

#[tokio::test(start_paused = true)]
async fn direct_request_by_digest_counts_for_a_tag_only_if_that_was_just_pulled_and_serves_it() {
    for (version, unused_s, is_own_image) in [(1, 0, false), (1, 120, true), (2, 0, true)] {
        let mut state = State::new();
        let log = request(&state, &by_digest(1), true);
        assert_eq!(recorded(&state, &log).await.used, []);
        (1..=version).for_each(|version| serve(&mut state, version));
        collect(&mut state, unused_s, None);
        assert_eq!(
            recorded(&state, &log).await.used,
            [],
            "another node may still record the tag"
        );
        tokio::time::advance(TAG_RECORDED_WITHIN).await;
        let expected = Vec::from_iter(is_own_image.then(|| by_digest(1)));
        assert_eq!(recorded(&state, &log).await.used, expected, "{version} {unused_s}");
    }
}

#[tokio::test(start_paused = true)]
async fn request_by_digest_is_recorded_as_before_during_an_upgrade() {
    let mut state = State::of_level(FeatureLevel::OBJECT_STORE);
    serve(&mut state, 1);
    assert_eq!(used_by(&state, &by_digest(1)).await, []);
    collect(&mut state, RECORDED_EVERY_S, None);
    assert_eq!(used_by(&state, &by_digest(1)).await, [by_digest(1)]);
}

#[tokio::test(start_paused = true)]
async fn pull_of_a_blob_is_recorded_if_no_manifest_names_it() {
    let (mut state, log, repository) = (State::new(), log(), reference(1).repository);
    serve(&mut state, 1);
    let [alone, config] = [&b"alone"[..], b"config"].map(Digest::sha256);
    log.note_blob(&repository, &alone);
    log.note_blob(&repository, &config);
    assert_eq!(recorded(&state, &log).await.used, [], "it is being downloaded");
    commit(&mut state, b"alone");
    let expected: ImageReference = format!("{repository}@{alone}").parse().unwrap();
    assert_eq!(recorded(&state, &log).await.used, [expected]);
}
