//! The images in the cache: completes them, caches desired ones in advance, merges those of a backup, and removes unused ones.
//!
//! These tasks change the replicated state. They delete no file: [`crate::replicas`] and [`crate::object_store`] do that.

pub(crate) mod completion;
pub(crate) mod desired;
pub(crate) mod gc;
pub(crate) mod merge;
