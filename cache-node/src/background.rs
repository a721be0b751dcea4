//! Background tasks: completing images, copying blobs, caching desired images, and the duties of the leader.

mod backoff;
pub(crate) mod collection;
pub(crate) mod completion;
pub(crate) mod desired;
pub(crate) mod extra_copies;
pub(crate) mod feature_level;
pub(crate) mod layout;
pub(crate) mod merge;
pub(crate) mod objects;
pub(crate) mod own_slot;
pub(crate) mod replication;
pub(crate) mod scrub;
pub(crate) mod stop_turns;
