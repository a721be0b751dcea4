//! What the registries really have at each moment. Everything follows from the seed.

use std::ops::Range;
use std::rc::Rc;

use fastrand::Rng;
use oci::ImageReference;

use super::{DAY, HOUR, MINUTE, N_DAYS};

/// The name of an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Name {
    /// A tag that moves every hour. Its registry deletes each replaced build.
    Service(u64),
    /// A public tag that moves every month, and keeps no replaced build. Some builds lose a layer, and some
    /// repositories are deleted.
    Public(u64),
    /// A build of CI with a tag of its own, by its hour. Its registry deletes it after a while.
    Build(u64),
    /// An image that has moved to another prefix, so that only a mirror delivers it.
    Moved(u64),
    /// An image from an archive. Its registry never answers.
    Loaded(u64),
    /// A build of a service, by its digest.
    Digest(u64, u64),
}

/// A layer, with its size in megabytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Layer {
    pub(super) id: u64,
    pub(super) size: u64,
}

/// The content of an image: a base that many images share, its dependencies, and its own layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Build {
    pub(super) number: u64,
    pub(super) layers: [Layer; 3],
}

/// What the source registry has under a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AtSource {
    Intact(Build),
    WithoutLayer,
    Gone,
    /// It is down, or limits the rate of requests.
    Silent,
}

#[derive(Clone)]
pub(super) struct Registries {
    seed: u64,
    pub(super) now: u64,
    /// How long builds of CI are kept.
    builds_kept: u64,
    /// The outages and rate limits of the public registry and of the company's.
    troubles: [Rc<[Range<u64>]>; 2],
}

impl Name {
    pub(super) fn reference(self) -> ImageReference {
        let text = match self {
            Self::Service(number) => format!("corp.test/service-{number}:latest"),
            Self::Public(number) => format!("hub.test/app-{number}:stable"),
            Self::Build(hour) => format!("corp.test/ci:{hour}"),
            Self::Moved(number) => format!("hub.test/moved-{number}:1"),
            Self::Loaded(number) => format!("offline.test/site:{number}"),
            Self::Digest(number, build) => format!("corp.test/service-{number}@build:{build}"),
        };
        text.parse().unwrap()
    }
}

impl Registries {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let mut troubles = |n_outages, n_limits| {
            let lengths = [(n_outages, 12 * HOUR), (n_limits, 20 * MINUTE)];
            let lengths = lengths
                .into_iter()
                .flat_map(|(count, most)| std::iter::repeat_n(most, count));
            let period = |most| {
                let start = random.u64(..N_DAYS * DAY);
                start..start + random.u64(MINUTE..most)
            };
            lengths.map(period).collect()
        };
        Self {
            seed,
            now: 0,
            troubles: [troubles(8, 40), troubles(4, 10)],
            builds_kept: [3 * HOUR, DAY, 7 * DAY][random.usize(..3)],
        }
    }

    pub(super) fn advance(&mut self, now: u64) {
        self.now = now;
    }

    /// Returns the registries as they were a while ago.
    pub(super) fn earlier(&self, period: u64) -> Self {
        let now = self.now.saturating_sub(period);
        Self { now, ..self.clone() }
    }

    pub(super) fn at_source(&self, name: Name) -> AtSource {
        if self.was_silent(name, 0) {
            return AtSource::Silent;
        }
        self.content(name)
    }

    /// Returns what the source registry has, whether or not it answers.
    pub(super) fn content(&self, name: Name) -> AtSource {
        let build = self.archive(name);
        let is_gone = match name {
            Name::Service(_) => false,
            Name::Public(number) => self.now > self.hash([1, number, 0]) % (10 * N_DAYS * DAY),
            Name::Build(hour) => self.now > hour * HOUR + self.builds_kept,
            Name::Digest(_, hour) => self.now / HOUR != hour,
            Name::Moved(_) | Name::Loaded(_) => true,
        };
        let loses_layer = matches!(name, Name::Public(_)) && build.layers[2].id.is_multiple_of(12);
        match (is_gone, loses_layer && self.now % (30 * DAY) > 15 * DAY) {
            (true, _) => AtSource::Gone,
            (false, true) => AtSource::WithoutLayer,
            (false, false) => AtSource::Intact(build),
        }
    }

    /// Whether the source registry was down or limiting at some time in the last `period`.
    pub(super) fn was_silent(&self, name: Name, period: u64) -> bool {
        let troubles = match name {
            Name::Loaded(_) => return true,
            Name::Public(_) | Name::Moved(_) => &self.troubles[0],
            Name::Service(_) | Name::Build(_) | Name::Digest(..) => &self.troubles[1],
        };
        let overlaps = |trouble: &Range<u64>| trouble.start <= self.now && self.now < trouble.end + period;
        troubles.iter().any(overlaps)
    }

    /// Returns the build that a pull would get now: from the source, from a mirror, or from a parent cache, which has
    /// every other public image.
    pub(super) fn delivered(&self, name: Name) -> Option<Build> {
        match (name, self.at_source(name), self.content(name)) {
            (_, AtSource::Intact(build), _) => Some(build),
            (Name::Moved(_), ..) => Some(self.archive(name)),
            (Name::Public(number), AtSource::Silent, AtSource::Intact(build)) if number % 2 == 0 => Some(build),
            _ => None,
        }
    }

    /// Whether a pull would get the layers of a build that it has resolved earlier.
    pub(super) fn delivers(&self, name: Name, build: &Build) -> bool {
        self.delivered(name).as_ref() == Some(build)
    }

    /// Returns the newest build of a name, whether or not its registry has it.
    pub(super) fn archive(&self, name: Name) -> Build {
        let (family, id, number, sizes) = match name {
            Name::Service(id) => (1, id, self.now / HOUR, 5..20),
            Name::Digest(id, hour) => (1, id, hour, 5..20),
            // These images stand for machine learning models, whose layer is larger than the reserve.
            Name::Public(id) if id % 16 == 15 => (2, id, self.now / (30 * DAY), 300..700),
            Name::Public(id) => (2, id, self.now / (30 * DAY), 10..120),
            Name::Build(hour) => (3, 0, hour, 10..60),
            Name::Moved(id) => (4, id, 0, 20..80),
            Name::Loaded(id) => (5, id, 0, 20..80),
        };
        let layer = |key: [u64; 3], sizes: Range<u64>| {
            let id = self.hash(key);
            let size = Rng::with_seed(id).u64(sizes);
            Layer { id, size }
        };
        let layers = [
            layer([6, id % 3, 0], 5..15),
            layer([10 + family, id, number / 200], 5..30),
            layer([20 + family, id, number], sizes),
        ];
        Build { number, layers }
    }

    fn hash(&self, key: [u64; 3]) -> u64 {
        key.into_iter()
            .fold(self.seed, |hash, part| Rng::with_seed(hash ^ part).u64(..))
    }
}
