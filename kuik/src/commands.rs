//! The subcommands, one module each. To add one, define its arguments in [`crate::args`], and call it from [`crate::main`].

pub(crate) mod backup;
pub(crate) mod blobs;
pub(crate) mod explain;
pub(crate) mod finalize_upgrade;
pub(crate) mod images;
pub(crate) mod pin_and_remove;
pub(crate) mod recover;
pub(crate) mod status;
pub(crate) mod up;
pub(crate) mod warm;
