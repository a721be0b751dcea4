//! Output for the user. The texts of reports come from the crate `reports`.

pub(crate) mod console;
pub(crate) mod hints;
pub(crate) mod screen;
pub(crate) mod transfer;
