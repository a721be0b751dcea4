//! Tests the reloader with a file that holds a number.

use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::*;

struct Number {
    path: PathBuf,
    n_errors: AtomicU32,
}

impl Source for Number {
    const NAME: &'static str = "number";
    const PERIOD: Duration = Duration::from_secs(10);

    type Content = Vec<u8>;
    type Value = u32;
    type Error = io::Error;

    fn read(&self) -> io::Result<Vec<u8>> {
        read(&self.path)
    }

    fn parse(&self, content: &Vec<u8>, _old: Option<&u32>) -> io::Result<u32> {
        String::from_utf8_lossy(content).parse().map_err(io::Error::other)
    }

    fn on_error(&self) {
        self.n_errors.fetch_add(1, Ordering::Relaxed);
    }
}

fn tasks() -> TaskSet {
    TaskSet::new(CancellationToken::new(), |_| {})
}

/// Starts a reloader, and returns half a period later, so that tests act between two checks.
async fn start(path: &Path) -> Arc<Reloader<Number>> {
    let reloader = Reloader::new(Number {
        path: path.to_owned(),
        n_errors: AtomicU32::new(0),
    });
    Arc::clone(&reloader).start(None, &tasks());
    sleep(Number::PERIOD / 2).await;
    reloader
}

fn value(reloader: &Reloader<Number>) -> Option<u32> {
    reloader.current().borrow().as_deref().copied()
}

#[tokio::test(start_paused = true)]
async fn broken_file_keeps_the_last_good_value_and_is_reported_once() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("number");
    let reloader = start(&path).await;
    let steps = [
        (None, None, 1),
        (Some("1"), Some(1), 1),
        (Some(""), Some(1), 2),
        (None, Some(1), 3),
        (Some("2"), Some(2), 3),
    ];
    for (content, expected, n_errors) in steps {
        let _absent = fs::remove_file(&path);
        content.inspect(|content| fs::write(&path, content).unwrap());
        for _ in 0..2 {
            sleep(Number::PERIOD).await;
            assert_eq!(value(&reloader), expected, "{content:?}");
            assert_eq!(reloader.source.n_errors.load(Ordering::Relaxed), n_errors);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn symlink_swap_of_a_mounted_secret_is_noticed() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let publish = |number: &str| {
        fs::create_dir(at(number)).unwrap();
        fs::write(at(number).join("number"), number).unwrap();
        symlink(number, at("..data_tmp")).unwrap();
        fs::rename(at("..data_tmp"), at("..data")).unwrap();
    };
    publish("1");
    symlink("..data/number", at("number")).unwrap();
    let reloader = start(&at("number")).await;
    assert_eq!(value(&reloader), Some(1));
    publish("2");
    sleep(Number::PERIOD).await;
    assert_eq!(value(&reloader), Some(2));
}

#[tokio::test]
async fn hung_check_blocks_neither_the_runtime_nor_the_shutdown() {
    let (tasks, n_checks) = (tasks(), watch::Sender::new(0));
    let mut started = n_checks.subscribe();
    let (_release, hang) = mpsc::channel::<()>();
    every(Duration::from_millis(1), "hung", &tasks, move || {
        n_checks.send_modify(|n_checks| *n_checks += 1);
        let _released = hang.recv();
    });
    started.changed().await.unwrap();
    tasks.stop(Duration::from_secs(10)).await.unwrap();
    assert_eq!(*started.borrow(), 1);
}
