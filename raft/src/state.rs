//! The replicated state: openraft's state machine on a port, the state stores behind that port, and an offline check.

#[cfg(feature = "rocksdb")]
pub(crate) mod backup;
pub(crate) mod changes;
#[cfg(feature = "rocksdb")]
pub(crate) mod fsck;
pub(crate) mod machine;
pub(crate) mod memory;
#[cfg(feature = "rocksdb")]
pub(crate) mod rocks;
pub(crate) mod store;
