//! The metadata of the gRPC service `Transfer`. Its messages are released, and so cannot gain fields. Nodes of
//! version 0.3.0 do not send it.

/// In the response to `PlanLoad` for a dry run, once for each digest: moving the tag would delete this earlier version, which
/// its registry does not confirm.
pub const LOSES_VERSION: &str = "kuik-loses-version";

/// The metadata of a `GetManifest` request that may return a recalled image.
pub const WITH_RECALLED: &str = "kuik-with-recalled";
