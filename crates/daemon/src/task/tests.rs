//! Tests how a task set reports and waits for the end of its tasks.

use std::future::pending;
use std::sync::mpsc;

use super::*;

fn recording_set() -> (TaskSet, mpsc::Receiver<TaskEnded>) {
    let (ended, endings) = mpsc::channel();
    let set = TaskSet::new(CancellationToken::new(), move |end| {
        ended.send(end).expect("the test holds the receiver");
    });
    (set, endings)
}

#[tokio::test(start_paused = true)]
async fn a_critical_task_that_returns_early_is_reported_by_name() {
    let (set, endings) = recording_set();
    set.spawn_critical("listener", async {});
    tokio::task::yield_now().await;
    assert_eq!(endings.try_recv().unwrap(), TaskEnded::Returned { name: "listener" });
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_a_critical_task_is_reported_with_its_message() {
    let (set, endings) = recording_set();
    set.spawn_critical("writer", async { panic!("disk {}", "gone") });
    tokio::task::yield_now().await;
    let expected = TaskEnded::Panicked {
        name: "writer",
        message: "disk gone".to_owned(),
    };
    assert_eq!(endings.try_recv().unwrap(), expected);
}

#[tokio::test(start_paused = true)]
async fn a_critical_task_may_return_once_told_to_stop() {
    let (set, endings) = recording_set();
    let stop = set.stop_token();
    set.spawn_critical("listener", async move { stop.cancelled().await });
    set.stop(Duration::from_secs(1)).await.unwrap();
    assert!(endings.try_recv().is_err());
    assert!(set.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_an_ordinary_task_ends_only_that_task() {
    let (set, endings) = recording_set();
    set.spawn("prefetch", async { panic!("no") });
    set.spawn_request(async { panic!("no") });
    set.stop(Duration::from_secs(1)).await.unwrap();
    assert!(endings.try_recv().is_err());
}

#[tokio::test(start_paused = true)]
async fn a_task_that_does_not_stop_is_named_and_aborted() {
    let (set, _endings) = recording_set();
    set.spawn("scrub", pending());
    set.spawn_request(pending());
    let still_running = set.stop(Duration::from_secs(5)).await.unwrap_err();
    assert_eq!(still_running.names, ["scrub"]);
    assert_eq!(still_running.count, 2);
    set.stop(Duration::from_secs(1)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn stop_waits_for_running_requests() {
    let (set, _endings) = recording_set();
    let (done, finished) = mpsc::channel();
    set.spawn_request(async move {
        tokio::time::sleep(Duration::from_secs(3)).await;
        done.send(()).expect("the test holds the receiver");
    });
    set.stop(Duration::from_secs(5)).await.unwrap();
    assert!(finished.try_recv().is_ok());
}
