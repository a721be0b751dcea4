use std::sync::mpsc;

use super::*;

const SHORT: Duration = Duration::from_millis(20);

/// Starts a job that times out. It ends when something is sent.
async fn open_breaker(breaker: &Arc<IoBreaker>) -> mpsc::Sender<()> {
    loop {
        let (release, released) = mpsc::channel::<()>();
        let result = breaker.run(SHORT, move || released.recv().is_ok()).await;
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::TimedOut);
        // Otherwise no thread was free in time to start the job.
        if breaker.is_open() {
            return release;
        }
    }
}

#[tokio::test]
async fn hung_disk_times_out_and_refuses_further_io_until_it_responds() {
    let breaker = Arc::new(IoBreaker::default());
    let release = open_breaker(&breaker).await;

    let refused = breaker.run(COMMIT_TIMEOUT, || unreachable!("the disk hangs")).await;

    assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::TimedOut);
    release.send(()).unwrap();
    assert_eq!(breaker.run(COMMIT_TIMEOUT, || 7).await.unwrap(), 7);
    assert!(!breaker.is_open());
}

#[tokio::test]
async fn slow_disk_delays_the_next_io_and_does_not_refuse_it() {
    let breaker = Arc::new(IoBreaker::default());
    let release = open_breaker(&breaker).await;

    let next = breaker.run(COMMIT_TIMEOUT, || 7);
    let hung_job_ends = async {
        tokio::task::yield_now().await;
        release.send(()).unwrap();
    };

    assert_eq!(tokio::join!(next, hung_job_ends).0.unwrap(), 7);
}

#[tokio::test]
async fn disk_that_hangs_for_long_refuses_io_at_once() {
    let breaker = Arc::new(IoBreaker::default());
    let _release = open_breaker(&breaker).await;
    let aged = |hung: &mut HungJobs| hung.since = hung.since.and_then(|since| since.checked_sub(FAIL_AT_ONCE_AFTER));
    breaker.hung.send_modify(aged);

    let refused = timeout(
        CLOSE_WAIT / 2,
        breaker.run(COMMIT_TIMEOUT, || unreachable!("the disk hangs")),
    )
    .await;

    let refused = refused.expect("an answer at once");
    assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::TimedOut);
}

#[test]
fn waiting_for_a_free_thread_does_not_open_the_breaker() {
    let one_thread = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .max_blocking_threads(1)
        .build()
        .unwrap();
    one_thread.block_on(async {
        let breaker = Arc::new(IoBreaker::default());
        let (release, released) = mpsc::channel::<()>();
        let other = spawn_blocking(move || released.recv().is_ok());

        let result = breaker.run(SHORT, || unreachable!("it timed out in the queue")).await;

        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(!breaker.is_open());
        // Waiting for the thread does not shorten the timeout of the work.
        let late = breaker.run(COMMIT_TIMEOUT, || 7);
        let freed = async { release.send(()).unwrap() };
        assert_eq!(tokio::join!(late, freed).0.unwrap(), 7);
        assert!(other.await.unwrap());
        assert_eq!(breaker.hung.borrow().count, 0);
    });
}
