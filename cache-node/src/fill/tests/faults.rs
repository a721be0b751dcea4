//! Sources that fail, hang, send wrong data or refuse.

use std::assert_matches;

use super::*;

#[tokio::test(start_paused = true)]
async fn next_source_continues_after_the_last_received_byte() {
    let kit = Kit::new();
    let content = content(3 * MIB);
    let failing = Script::of(&content).send(MIB + 17).fail();
    let reader = kit.attach(&content, [failing, Script::of(&content).rest()]).unwrap();
    assert!(read_all(reader.read(0, None)).await.unwrap() == content);
    assert_eq!(
        kit.opens(),
        [("source-0".into(), 0), ("source-1".into(), MIB as u64 + 17)]
    );
    assert_eq!(kit.failures()[0].received_bytes, MIB as u64 + 17);
    assert_eq!(kit.committed().await.source, Some(SourceName::Node(1)));
}

#[tokio::test(start_paused = true)]
async fn next_source_continues_after_an_early_end() {
    let kit = Kit::new();
    let content = content(MIB);
    let short = Script::of(&content).send(1000);
    let reader = kit.attach(&content, [short, Script::of(&content).rest()]).unwrap();
    assert!(read_all(reader.read(0, None)).await.unwrap() == content);
    assert_eq!(kit.opens()[1], ("source-1".into(), 1000));
}

#[tokio::test(start_paused = true)]
async fn corrupt_byte_ends_all_readers_early_and_nothing_is_stored() {
    let kit = Kit::new();
    let content = content(3 * MIB);
    let mut flipped = content.to_vec();
    flipped[2 * MIB] ^= 1;
    let script = Script::of(&flipped.into()).send(MIB).sleep(1).rest();
    let readers: Vec<_> = (0..8)
        .map(|_| {
            kit.attach(&content, [script.clone(), Script::of(&content).rest()])
                .unwrap()
        })
        .collect();
    for (got, error) in join_all(readers.into_iter().map(|reader| read_until_error(reader.read(0, None)))).await {
        assert_matches!(error, PullError::Corrupt(_));
        assert!(got.len() as u64 <= content.len() as u64 - TAIL_BYTES);
    }
    kit.settled().await;
    assert_eq!(kit.store.list(None, 10).await.unwrap(), []);
    // The failure is not remembered.
    let reader = kit.attach(&content, [Script::of(&content).rest()]).unwrap();
    assert!(read_all(reader.read(0, None)).await.unwrap() == content);
}

#[tokio::test(start_paused = true)]
async fn next_source_replaces_wrong_bytes_that_no_reader_has_seen() {
    let kit = Kit::new();
    let content = content(TAIL_BYTES as usize);
    let wrong = Script::of(&vec![0; content.len()].into()).rest();
    let reader = kit.attach(&content, [wrong, Script::of(&content).rest()]).unwrap();
    assert!(read_all(reader.read(0, None)).await.unwrap() == content);
    assert_eq!(kit.opens(), [("source-0".into(), 0), ("source-1".into(), 0)]);
    assert_eq!(kit.committed().await.blob.size_bytes, TAIL_BYTES);
}

#[tokio::test(start_paused = true)]
async fn wrong_length_of_a_source_does_not_affect_the_next() {
    let kit = Kit::new();
    let content = content(TAIL_BYTES as usize);
    let wrong_length = Script::of(&vec![0; 5].into()).rest();
    let honest = Script::of(&content).rest();
    let reader = kit.attach_sized(&content, None, [wrong_length, honest]).unwrap();
    assert!(read_all(reader.read(0, None)).await.unwrap() == content);
    assert_eq!(kit.opens(), [("source-0".into(), 0), ("source-1".into(), 0)]);
}

#[tokio::test(start_paused = true)]
async fn source_with_a_different_length_is_not_used() {
    let kit = Kit::new();
    let content = content(MIB);
    let wrong_length = Script::of(&content).total(Some(5)).rest();
    let reader = kit
        .attach(&content, [wrong_length, Script::of(&content).rest()])
        .unwrap();
    assert!(read_all(reader.read(0, None)).await.unwrap() == content);
    let error = &kit.failures()[0].error;
    assert_matches!(error, PullError::Corrupt(_));
    assert_eq!(kit.failures()[0].received_bytes, 0);
}

#[tokio::test(start_paused = true)]
async fn bytes_beyond_the_announced_length_are_dropped() {
    let kit = Kit::new();
    let content = content(MIB);
    let mut longer = content.to_vec();
    longer.extend_from_slice(b"and more");
    let script = Script::of(&longer.into()).total(Some(MIB as u64)).rest();
    let reader = kit.attach(&content, [script]).unwrap();
    assert!(read_all(reader.read(0, None)).await.unwrap() == content);
}

#[tokio::test(start_paused = true)]
async fn stalled_source_that_is_alive_is_not_replaced() {
    let kit = Kit::new();
    let content = content(3 * MIB);
    let slow = Script::of(&content).send(MIB).sleep(20).send(2 * MIB).sleep(29).rest();
    let reader = kit.attach(&content, [slow, Script::of(&content).rest()]).unwrap();
    assert!(read_all(reader.read(0, None)).await.unwrap() == content);
    assert_eq!(kit.opens().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn first_byte_may_take_two_minutes() {
    let kit = Kit::new();
    let content = content(3 * MIB);
    let slow = Script::of(&content).sleep(120).rest();
    let reader = kit.attach(&content, [slow, Script::of(&content).rest()]).unwrap();
    assert!(read_all(reader.read(0, None)).await.unwrap() == content);
    assert_eq!(kit.opens().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn source_without_progress_times_out() {
    let limits = FillLimits {
        first_byte: Duration::from_secs(100),
        no_progress: Duration::from_secs(20),
        ..FillLimits::default()
    };
    let content = content(3 * MIB);
    for (begins_with, limit) in [(0, limits.first_byte), (MIB, limits.no_progress)] {
        let kit = Kit::with_limits(limits);
        let stuck = Script::of(&content).send(begins_with).sleep(600);
        let started = tokio::time::Instant::now();
        let reader = kit.attach(&content, [stuck]).unwrap();
        let (got, error) = read_until_error(reader.read(0, None)).await;
        assert!(got == content[..begins_with]);
        assert_matches!(error, PullError::Timeout(_));
        assert_eq!(started.elapsed(), limit);
    }
}

#[tokio::test(start_paused = true)]
async fn not_found_is_cached_for_a_second_and_only_for_its_repository() {
    let kit = Kit::new();
    let content = content(MIB);
    let missing = || [Script::refusing(PullError::NotFound)];
    let there = || [Script::of(&content).rest()];
    let error = kit.attach(&content, missing()).unwrap().first_byte().await.unwrap_err();
    assert_eq!(error, PullError::NotFound);
    let error = kit.attach(&content, there()).unwrap().first_byte().await.unwrap_err();
    assert_eq!(error, PullError::NotFound);
    assert_eq!(kit.opens().len(), 1);

    let other = kit.attach_as("reg.example/other", &content, there()).unwrap();
    assert!(read_all(other.read(0, None)).await.unwrap() == content);
    assert_eq!(kit.opens().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn not_found_is_retried_after_a_second_and_other_failures_at_once() {
    let kit = Kit::new();
    let content = content(MIB);
    let why = "503".to_owned();
    let down = PullError::Unavailable { why, after: None };
    for error in [down, PullError::NotFound] {
        let mut reader = kit.attach(&content, [Script::refusing(error)]).unwrap();
        reader.first_byte().await.unwrap_err();
    }
    assert_eq!(kit.opens().len(), 2);
    tokio::time::sleep(Duration::from_millis(1001)).await;
    let reader = kit.attach(&content, [Script::of(&content).rest()]).unwrap();
    assert!(read_all(reader.read(0, None)).await.unwrap() == content);
}

#[tokio::test(start_paused = true)]
async fn blob_is_served_although_another_repository_lacks_it() {
    let kit = Kit::new();
    let content = content(MIB);
    let missing = Script::of(&content).sleep(1).step(Step::Fail(PullError::NotFound));
    let first = kit.attach_as("reg.example/first", &content, [missing]).unwrap();
    let second = kit
        .attach_as("reg.example/second", &content, [Script::of(&content).rest()])
        .unwrap();
    let (first, second) = tokio::join!(read_all(first.read(0, None)), read_all(second.read(0, None)));
    assert!(second.unwrap() == content);
    // The first reader gets the bytes as well. Checking its access is not the job of the fill.
    assert!(first.unwrap() == content);
}

#[tokio::test(start_paused = true)]
async fn client_that_joins_a_failing_copy_continues_at_the_registry() {
    let (kit, content) = (Kit::new(), content(MIB));
    let breaks_off = Script::of(&content).send(MIB / 2).sleep(1).fail();
    kit.attach_copy(&content, breaks_off).unwrap();

    let client = kit.attach(&content, [Script::of(&content).rest()]).unwrap();

    assert!(read_all(client.read(0, None)).await.unwrap() == content);
}

#[tokio::test(start_paused = true)]
async fn copy_that_no_node_has_is_not_remembered_as_missing_in_the_registry() {
    let (kit, content) = (Kit::new(), content(MIB));
    let copy = kit.attach_copy(&content, Script::refusing(PullError::NotFound));
    assert_eq!(copy.unwrap().first_byte().await.unwrap_err(), PullError::NotFound);

    let client = kit.attach(&content, [Script::of(&content).rest()]).unwrap();

    assert!(read_all(client.read(0, None)).await.unwrap() == content);
}

#[tokio::test(start_paused = true)]
async fn each_repository_gets_the_errors_of_its_own_sources() {
    let kit = Kit::new();
    let content = content(MIB);
    let missing = Script::of(&content).sleep(1).step(Step::Fail(PullError::NotFound));
    let why = "401".to_owned();
    let denied = Script::refusing(PullError::Denied(why.clone()));
    let mut first = kit.attach_as("reg.example/first", &content, [missing]).unwrap();
    let mut second = kit.attach_as("reg.example/second", &content, [denied]).unwrap();
    let (first, second) = tokio::join!(first.first_byte(), second.first_byte());
    assert_eq!(first.unwrap_err(), PullError::NotFound);
    let denied = PullError::Denied(why);
    assert_eq!(second.unwrap_err(), denied);
}

#[tokio::test(start_paused = true)]
async fn empty_plan_and_unknown_digest_algorithm_fail_at_once() {
    let kit = Kit::new();
    let error = kit.attach(&content(10), []).unwrap().first_byte().await.unwrap_err();
    assert!(error.to_string().contains("no source"), "{error}");
    let unknown: Digest = "blake3:abcdef".parse().unwrap();
    let sources = kit.sources([Script::of(&content(10)).rest()]);
    let plan = FillPlan {
        repository: "reg.example/app".parse().unwrap(),
        size_bytes: None,
        sources,
        sharing: crate::fill::Sharing::Shared,
        may_store: true,
    };
    let error = kit
        .fills
        .attach(&unknown, plan)
        .unwrap()
        .first_byte()
        .await
        .unwrap_err();
    assert!(error.to_string().contains("blake3"), "{error}");
}
