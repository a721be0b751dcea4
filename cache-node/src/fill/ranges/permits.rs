//! The limits that each range must pass: the slots of this node, and the connections to its source.

use std::sync::Arc;

use upstream::DownloadLimits;

use crate::fill::hosts::{Connection, Host};
use crate::fill::slots::{Slot, Slots};
use crate::fill::{Class, Source, SourceName};

#[derive(Clone)]
pub(in crate::fill) struct Permits {
    slots: Slots,
    class: Class,
    host: Arc<Host>,
}

/// Allows one range until it is dropped.
pub(super) struct Permit {
    _slot: Slot,
    _connection: Connection,
}

impl Permits {
    pub(in crate::fill) fn new(source: &dyn Source, slots: Slots, host: Arc<Host>) -> Self {
        let class = match source.name() {
            SourceName::Node(_) => Class::DownloadAtOwner,
            SourceName::Registry => Class::Download,
            SourceName::ObjectStore => Class::Object,
        };
        Self { slots, class, host }
    }

    pub(super) fn try_take(&self, limits: DownloadLimits, is_wanted: bool) -> Option<Permit> {
        Some(Permit {
            _slot: self.slots.try_take(self.class, is_wanted)?,
            _connection: self.host.try_connect(limits.connections_max)?,
        })
    }
}
