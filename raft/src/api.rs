//! The interfaces of a member: [`MetaHandle`](handle::MetaHandle) for this process, gRPC for peers and joining nodes.

pub(crate) mod handle;
pub(crate) mod service;
