//! Decides when a CachedImage gets an event about a blob that is missing or corrupt in the object store.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kube::Resource;
use tokio::time::Instant;

use crate::image::Image;
use crate::kubernetes::events::Notice;
use crate::plan::action::Action;
use crate::state::CachedImages;

/// Interval between repeated events. An event is deleted after an hour.
const REPEAT_AFTER: Duration = Duration::from_secs(30 * 60);

/// The time of the last event of each CachedImage. Pure.
#[derive(Default)]
pub(super) struct BadObjectReports(BTreeMap<String, Instant>);

impl BadObjectReports {
    /// Returns the events that are due for the images that the cache nodes report.
    pub(super) fn observe(&mut self, images: &BTreeSet<String>, all: &CachedImages, now: Instant) -> Vec<Action> {
        self.0.retain(|_, at| now.saturating_duration_since(*at) < REPEAT_AFTER);
        let images = images.iter().filter_map(|image| Image::parse(image).ok());
        let names = images
            .filter_map(|image| all.by_image().of(&image))
            .flat_map(|users| &users.keys);
        let due = names.filter(|name| !self.0.contains_key(*name));
        let due: Vec<_> = due.filter_map(|name| Some((name, all.get(name)?))).collect();
        self.0.extend(due.iter().map(|(name, _)| ((*name).clone(), now)));
        let events = due.iter().map(|(_, cached_image)| Action::WriteEvent {
            about: Box::new(cached_image.object_ref(&())),
            notice: Notice::warning(
                "BadObjectInStore",
                "a blob of this image was missing or corrupt in the object store. It is uploaded again from a cache node \
                 or the source registry; if neither has it, the image cannot be pulled",
            ),
        });
        events.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crd::{CachedImage, CachedImageSpec};
    use crate::state::WatchEvent;

    fn create(all: &mut CachedImages, name: &str, image: &str) {
        let spec = CachedImageSpec {
            source_image: image.to_owned(),
            ..CachedImageSpec::default()
        };
        all.apply(
            WatchEvent::Changed(name.to_owned(), CachedImage::new(name, spec)),
            |_| (),
        );
    }

    #[test]
    fn every_cached_image_of_an_image_gets_the_event_every_half_hour_whatever_its_name() {
        let (mut reports, mut all, began) = (BadObjectReports::default(), CachedImages::new(7439), Instant::now());
        let images = BTreeSet::from(["registry.test/app:latest".to_owned()]);
        create(&mut all, "pinned", "registry.test/app");
        create(&mut all, "other", "registry.test/app:2");
        let mut events = Vec::new();

        for minute in 0..40 {
            if minute == 5 {
                create(&mut all, "later", "registry.test/app:latest");
            }
            for action in reports.observe(&images, &all, began + Duration::from_secs(minute * 60)) {
                let Action::WriteEvent { about, .. } = action else {
                    panic!("{action:?}")
                };
                events.push(format!("{minute} {}", about.name.unwrap()));
            }
        }

        assert_eq!(events, ["0 pinned", "5 later", "30 pinned", "35 later"]);
    }
}
