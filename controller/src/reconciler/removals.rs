//! Reports the removal of images from the cache: one event when it starts, one when the cache has confirmed it. Pure.
//!
//! If something else still needs the image, such as a pod, it is not removed, and nothing is reported.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ObjectReference;
use kube::Resource;
use proto::v1::ChangeDesiredRequest;

use super::pending_events::PENDING_EVENTS_MAX;
use crate::kubernetes::events::Notice;
use crate::metrics;
use crate::plan::action::Action;
use crate::state::{CachedImages, Change, WatchEvent, image_of};

/// CachedImages that are being removed, by image.
#[derive(Default)]
pub(crate) struct Removals {
    waiting: BTreeMap<String, Removal>,
}

struct Removal {
    object: ObjectReference,
    /// Whether the start of the removal was reported.
    is_reported: bool,
}

impl Removals {
    /// Records an object that is being deleted or was deleted. `known` must still contain a deleted object.
    pub(crate) fn observe(&mut self, change: &Change, known: &CachedImages, proxy_port: u16) {
        let object = match change {
            Change::Image(WatchEvent::Changed(_, object)) if object.meta().deletion_timestamp.is_some() => Some(object),
            Change::Image(WatchEvent::Deleted(name)) => known.get(name),
            _ => None,
        };
        let removed = object.and_then(|object| Some((image_of(object, proxy_port)?, object)));
        let Some((image, object)) = removed else {
            return;
        };
        let is_known = self.waiting.contains_key(&image.to_string());
        if !is_known && self.waiting.len() == PENDING_EVENTS_MAX {
            metrics::event_dropped();
            return;
        }
        self.waiting.entry(image.to_string()).or_insert_with(|| Removal {
            object: object.object_ref(&()),
            is_reported: false,
        });
    }

    /// Returns the events for images that a plan removes from the cache, and forgets images that the plan does not
    /// remove.
    pub(crate) fn started(&mut self, planned: Option<&ChangeDesiredRequest>) -> Vec<Action> {
        self.waiting
            .retain(|image, _| planned.is_some_and(|request| is_dropped(image, request)));
        let unreported = self.waiting.iter_mut().filter(|(_, removal)| !removal.is_reported);
        unreported
            .map(|(image, removal)| {
                removal.is_reported = true;
                let text = format!("removing {image} from the cache");
                event(removal.object.clone(), Notice::normal("CleaningUp", text))
            })
            .collect()
    }

    /// Returns the events for images whose removal the cache has confirmed.
    pub(crate) fn completed(&mut self, acknowledged: &ChangeDesiredRequest) -> Vec<Action> {
        let removed = self.waiting.extract_if(.., |image, _| is_dropped(image, acknowledged));
        removed
            .map(|(image, removal)| {
                let text = format!("the cache no longer keeps {image}");
                event(removal.object, Notice::normal("CleanedUp", text))
            })
            .collect()
    }
}

/// Whether the cache drops an image after this request. A complete list drops all images that it does not contain.
fn is_dropped(image: &str, request: &ChangeDesiredRequest) -> bool {
    let is_named = || request.put.iter().any(|desired| desired.reference == image);
    request.drop.iter().any(|dropped| dropped == image) || (request.replace && !is_named())
}

fn event(object: ObjectReference, notice: Notice) -> Action {
    Action::WriteEvent {
        about: Box::new(object),
        notice,
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
    use proto::v1::DesiredImage;

    use super::*;
    use crate::crd::{CachedImage, CachedImageSpec};

    const NGINX: &str = "docker.io/library/nginx:latest";

    fn known(name: &str, is_deleting: bool) -> (Change, CachedImages) {
        let spec = CachedImageSpec {
            source_image: "nginx".to_owned(),
            ..CachedImageSpec::default()
        };
        let mut object = CachedImage::new(name, spec);
        object.metadata.deletion_timestamp = is_deleting.then_some(Time(jiff::Timestamp::UNIX_EPOCH));
        let mut known = CachedImages::new(7439);
        known.apply(WatchEvent::Changed(name.to_owned(), object.clone()), |_| {});
        (Change::Image(WatchEvent::Changed(name.to_owned(), object)), known)
    }

    fn drops(images: &[&str]) -> ChangeDesiredRequest {
        ChangeDesiredRequest {
            drop: images.iter().map(|image| (*image).to_owned()).collect(),
            ..ChangeDesiredRequest::default()
        }
    }

    fn desired(image: &str) -> DesiredImage {
        DesiredImage {
            reference: image.to_owned(),
            retain: false,
        }
    }

    fn reasons(actions: Vec<Action>) -> Vec<(String, &'static str)> {
        let reasons = actions.into_iter().map(|action| match action {
            Action::WriteEvent { about, notice } => (about.name.unwrap(), notice.reason),
            other => panic!("{other:?}"),
        });
        reasons.collect()
    }

    #[test]
    fn events_report_start_and_end_of_a_removal() {
        for is_deleting in [false, true] {
            let (changed, known) = known("i", is_deleting);
            let deleted = Change::Image(WatchEvent::Deleted("i".to_owned()));
            let mut removals = Removals::default();
            removals.observe(if is_deleting { &changed } else { &deleted }, &known, 7439);
            assert_eq!(
                reasons(removals.started(Some(&drops(&[NGINX])))),
                [("i".to_owned(), "CleaningUp")]
            );
            assert_eq!(reasons(removals.started(Some(&drops(&[NGINX])))), [], "planned again");
            assert_eq!(
                reasons(removals.completed(&drops(&["other", NGINX]))),
                [("i".to_owned(), "CleanedUp")]
            );
            assert_eq!(reasons(removals.completed(&drops(&[NGINX]))), []);
        }
    }

    // A new leader first sends a complete list, and may have deleted expired images before that.
    #[test]
    fn removal_is_reported_while_a_complete_list_is_being_sent() {
        let (_, known) = known("i", false);
        let mut removals = Removals::default();
        removals.observe(&Change::Image(WatchEvent::Deleted("i".to_owned())), &known, 7439);
        let whole = |images: &[&str]| ChangeDesiredRequest {
            put: images.iter().map(|image| desired(image)).collect(),
            replace: true,
            ..ChangeDesiredRequest::default()
        };
        assert_eq!(
            reasons(removals.started(Some(&whole(&[])))),
            [("i".to_owned(), "CleaningUp")]
        );
        assert_eq!(
            reasons(removals.completed(&whole(&[NGINX]))),
            [],
            "sent before the object was deleted"
        );
        assert_eq!(
            reasons(removals.completed(&drops(&[NGINX]))),
            [("i".to_owned(), "CleanedUp")]
        );
    }

    #[test]
    fn no_removal_is_reported_for_an_image_in_use() {
        let (changed, known) = known("i", false);
        let mut removals = Removals::default();
        removals.observe(&changed, &known, 7439);
        assert!(removals.waiting.is_empty(), "the object still exists");
        removals.observe(&Change::Image(WatchEvent::Deleted("i".to_owned())), &known, 7439);
        assert_eq!(reasons(removals.started(None)), []);
        assert_eq!(
            reasons(removals.completed(&drops(&[NGINX]))),
            [],
            "much later, and of another object"
        );
    }
}
