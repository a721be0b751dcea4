//! Follows the pending pods while all pods are being listed again, which takes most of a minute in a large cluster.
//!
//! Only pending pods have a kubelet that waits for the controller, and their list is short. Their watch starts after the first page
//! of the complete list, so it is never older than that list. It only adds and changes pods: the watch of all pods reports the
//! deletions afterwards, and repeats the changes. A pod never goes back to an older version.

use std::collections::HashMap;
use std::task::{Poll, ready};

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use kube::ResourceExt;
use kube::runtime::watcher::Event;

use crate::kubernetes::partial::version;
use crate::kubernetes::pod::{Pod, PodKey};

/// The field selector of pending pods.
pub(super) const SELECTOR: &str = "status.phase=Pending";

pub(super) type PodEvents = BoxStream<'static, Event<Pod>>;

/// The versions that the watch of pending pods has reported, until the watch of all pods has reached them.
#[derive(Default)]
struct Ahead(HashMap<PodKey, u64>);

/// Returns the events of `all`. During each relist, it adds the pods of a new watch from `watch_pending`. The first list gets no
/// such watch, because nothing is planned before that list is complete.
pub(super) fn with_pending(
    mut all: PodEvents,
    watch_pending: impl Fn() -> PodEvents,
) -> impl Stream<Item = Event<Pod>> {
    let (mut pending, mut ahead, mut has_listed) = (None::<PodEvents>, Ahead::default(), false);
    stream::poll_fn(move |cx| {
        loop {
            if let Some(Poll::Ready(Some(event))) = pending.as_mut().map(|pending| pending.poll_next_unpin(cx)) {
                if let Event::InitApply(pod) | Event::Apply(pod) = event {
                    ahead.note(&pod);
                    return Poll::Ready(Some(Event::Apply(pod)));
                }
                continue;
            }
            let event = ready!(all.poll_next_unpin(cx));
            match &event {
                Some(Event::Init) => (pending, ahead) = (None, Ahead::default()),
                Some(Event::InitApply(_)) if has_listed => _ = pending.get_or_insert_with(&watch_pending),
                Some(Event::InitDone) => (pending, has_listed) = (None, true),
                Some(Event::InitApply(_) | Event::Apply(_) | Event::Delete(_)) | None => {}
            }
            match &event {
                Some(Event::InitApply(pod) | Event::Apply(pod) | Event::Delete(pod)) if ahead.is_outdated(pod) => {}
                _ => return Poll::Ready(event),
            }
        }
    })
}

impl Ahead {
    fn note(&mut self, pod: &Pod) {
        self.0.insert(key(pod), version(pod));
    }

    /// Returns whether a newer version of a pod from the watch of all pods was reported. If not, forgets the pod.
    fn is_outdated(&mut self, pod: &Pod) -> bool {
        let key = key(pod);
        let is_outdated = self.0.get(&key).is_some_and(|reported| *reported > version(pod));
        if !is_outdated {
            self.0.remove(&key);
        }
        is_outdated
    }
}

fn key(pod: &Pod) -> PodKey {
    PodKey::new(pod.metadata.namespace.as_deref().unwrap_or_default(), &pod.name_any())
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use futures::FutureExt;
    use futures::channel::mpsc::{Sender, channel};
    use serde_json::json;

    use super::*;

    struct Watches {
        all: Sender<Event<Pod>>,
        pending: Arc<Mutex<Option<Sender<Event<Pod>>>>>,
        merged: PodEvents,
    }

    impl Watches {
        fn new() -> Self {
            let ((all, events), pending) = (channel(9), Arc::new(Mutex::new(None)));
            let started = Arc::clone(&pending);
            let watch_pending = move || {
                let (sender, events) = channel(9);
                *started.lock().unwrap() = Some(sender);
                events.boxed()
            };
            let merged = with_pending(events.boxed(), watch_pending).boxed();
            Self { all, pending, merged }
        }

        fn of_all(&mut self, event: Event<Pod>) -> String {
            self.all.try_send(event).unwrap();
            self.reported()
        }

        fn of_pending(&mut self, event: Event<Pod>) -> String {
            self.pending.lock().unwrap().as_mut().unwrap().try_send(event).unwrap();
            self.reported()
        }

        fn watches_pending(&self) -> bool {
            self.pending
                .lock()
                .unwrap()
                .as_ref()
                .is_some_and(|sender| !sender.is_closed())
        }

        fn reported(&mut self) -> String {
            match self.merged.next().now_or_never().flatten() {
                Some(Event::InitApply(pod)) => format!("listed {}", version(&pod)),
                Some(Event::Apply(pod)) => format!("changed {}", version(&pod)),
                Some(Event::Delete(pod)) => format!("deleted {}", version(&pod)),
                Some(event) => format!("{event:?}"),
                None => String::new(),
            }
        }
    }

    fn pod(name: &str, version: u64) -> Pod {
        let metadata = json!({"namespace": "n", "name": name, "resourceVersion": version.to_string()});
        serde_json::from_value(json!({"metadata": metadata})).unwrap()
    }

    fn listing() -> Watches {
        let mut watches = Watches::new();
        watches.of_all(Event::Init);
        watches.of_all(Event::InitApply(pod("first", 1)));
        assert!(!watches.watches_pending(), "this is the first list");
        watches.of_all(Event::InitDone);
        watches.of_all(Event::Init);
        assert!(
            !watches.watches_pending(),
            "its list could be older than the complete list"
        );
        assert_eq!(watches.of_all(Event::InitApply(pod("first", 1))), "listed 1");
        watches
    }

    #[test]
    fn pending_pods_are_only_added_and_only_during_a_list() {
        let mut watches = listing();
        assert_eq!(watches.of_pending(Event::Init), "");
        assert_eq!(watches.of_pending(Event::InitApply(pod("new", 5))), "changed 5");
        assert_eq!(watches.of_pending(Event::InitDone), "");
        assert_eq!(watches.of_pending(Event::Apply(pod("new", 6))), "changed 6");
        assert_eq!(
            watches.of_pending(Event::Delete(pod("new", 7))),
            "",
            "the pod may be running"
        );
        assert_eq!(watches.of_all(Event::InitDone), "InitDone");
        assert!(!watches.watches_pending());
    }

    #[test]
    fn replaced_pod_does_not_go_back_to_its_predecessor() {
        let mut watches = listing();
        watches.of_pending(Event::Apply(pod("web-0", 9)));
        assert_eq!(watches.of_all(Event::InitApply(pod("web-0", 2))), "");
        watches.of_all(Event::InitDone);
        assert_eq!(watches.of_all(Event::Delete(pod("web-0", 7))), "");
        assert_eq!(watches.of_all(Event::Apply(pod("web-0", 8))), "");
        assert_eq!(watches.of_all(Event::Apply(pod("web-0", 9))), "changed 9");
        assert_eq!(watches.of_all(Event::Delete(pod("web-0", 10))), "deleted 10");
    }

    #[test]
    fn next_list_counts_even_if_etcd_was_restored() {
        let mut watches = listing();
        watches.of_pending(Event::Apply(pod("new", 9)));
        watches.of_all(Event::Init);
        assert!(!watches.watches_pending());
        assert_eq!(watches.of_all(Event::InitApply(pod("new", 2))), "listed 2");
    }
}
