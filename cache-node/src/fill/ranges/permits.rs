//! The limits that each range must pass: the slots of this node, and the gate of its source.

use upstream::{DownloadLimits, Gate, Pass, Work};

use crate::fill::slots::{Slot, Slots};
use crate::fill::{Class, Source, SourceName};

#[derive(Clone)]
pub(in crate::fill) struct Permits {
    slots: Slots,
    class: Class,
    pub(super) gate: Gate,
}

/// Allows one range until it is dropped.
pub(super) struct Permit {
    _slot: Slot,
    _pass: Pass,
}

impl Permits {
    pub(in crate::fill) fn new(source: &dyn Source, slots: Slots, gate: Gate) -> Self {
        let class = match source.name() {
            SourceName::Node(_) => Class::DownloadAtOwner,
            SourceName::Registry => Class::Download,
            SourceName::ObjectStore => Class::Object,
        };
        Self { slots, class, gate }
    }

    pub(super) fn try_take(&self, limits: DownloadLimits, is_wanted: bool) -> Option<Permit> {
        let work = if is_wanted { Work::Pull } else { Work::ReadAhead };
        Some(Permit {
            _slot: self.slots.try_take(self.class, is_wanted)?,
            _pass: self.gate.try_enter(work, limits.connections_max)?,
        })
    }
}
