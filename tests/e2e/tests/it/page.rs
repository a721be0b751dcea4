//! The web page in headless Chromium, on a real cluster.

pub(crate) mod browser;
mod large;
mod login;
mod looks;
mod newcomer;
mod outage;
mod questions;
pub(crate) mod scene;
mod screenshot;
