//! Copies images between registries, archives and the cache, without changing a digest (ADR 48).
//!
//! [`resolve()`] reads the manifests of an image from any [`Source`]. An [`ArchiveWriter`] or the [`Cache`] then copies
//! the blobs that it lacks. Both verify every blob, so no source has to be trusted.

mod archive;
mod cache;
mod error;
mod image;
mod progress;
mod registries;
mod resolve;
mod source;
mod tags;
mod writer;

pub use archive::{Archive, Listed};
pub use cache::{Cache, Inventory, LoadOptions, Loaded};
pub use error::{Result, TransferError};
pub use image::{Image, PlatformChoice};
pub use progress::Progress;
pub use registries::Registries;
pub use resolve::{find_attachments, resolve};
pub use source::{BlobStream, Gaps, Source, manifest_of};
pub use tags::{TagChoice, list_tags};
pub use writer::ArchiveWriter;
