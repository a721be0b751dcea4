//! Keeps the history of the traffic across restarts.

use std::collections::BTreeMap;

use proto::traffic::{Period, TrafficStep};

use super::history::History;
use super::{TrafficMeter, now_s};
use crate::saved_file::{Saved, SavedFile};

/// File name in the data directory.
pub(super) const FILE: &str = "traffic.json";

/// The content of the file.
type Periods = BTreeMap<Period, Vec<TrafficStep>>;

/// Returns the saved history; it is empty if the file is missing or damaged.
pub(super) async fn read(file: &SavedFile, now_s: u64) -> History {
    let mut history = History::new();
    for (period, steps) in file.read::<Periods>().await.unwrap_or_default() {
        history.restore(period, &steps, now_s);
    }
    history
}

impl Saved for TrafficMeter {
    const JOB: &'static str = "traffic history";
    type Content = Periods;

    fn content(&self) -> Option<Periods> {
        let periods = periods(&self.lock().history, now_s());
        (!periods.values().all(Vec::is_empty)).then_some(periods)
    }
}

fn periods(history: &History, now_s: u64) -> Periods {
    Period::ALL.map(|period| (period, history.steps(period, now_s))).into()
}

#[cfg(test)]
mod tests {
    use proto::traffic::{OTHER_REGISTRIES, Traffic};

    use super::*;

    const NOW_S: u64 = 1_800_000_000;

    #[tokio::test]
    async fn history_is_restored_unless_it_is_too_old_or_damaged() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE);
        let (file, mut history) = (SavedFile::new(path.clone()), History::new());
        let place = history.add_registry("source.test");
        let traffic = Traffic {
            hits: 1,
            saved_bytes: 100,
            ..Traffic::default()
        };
        history.add(place, NOW_S - 100, traffic);
        history.add(place, NOW_S, traffic);
        let saved = periods(&history, NOW_S);
        file.replace(saved.clone()).await.unwrap();
        assert_eq!(periods(&read(&file, NOW_S).await, NOW_S), saved);

        let is_empty = async |now_s| read(&file, now_s).await.registries().eq([OTHER_REGISTRIES]);
        assert!(
            is_empty(NOW_S + 8 * 24 * 3600).await,
            "the registry's place is free again"
        );
        assert!(is_empty(0).await, "the clock was set back");
        for damaged in ["", "[]", r#"{"5m":[{"start_s":-1}]}"#] {
            std::fs::write(&path, damaged).unwrap();
            assert!(is_empty(NOW_S).await, "{damaged}");
        }
    }
}
