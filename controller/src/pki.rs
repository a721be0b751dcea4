//! Creates the certificates of all components, the key that encrypts credentials and the web page's password, and
//! renews certificates long before they expire.
//!
//! One CA per install, in the Secret `<fullname>-ca`, signs one certificate per component. This module needs only the
//! API server, because every other pod waits for these Secrets. [`plan`] decides what to renew; [`keeper`] does it.
//!
//! The CA is rotated in three steps, so that no component ever receives a certificate that it cannot verify: the next
//! CA is trusted first, signs a day later, and the previous one is removed after another day.

mod ca;
mod certificate;
mod component;
mod keeper;
pub(crate) mod password;
mod plan;
mod secrets;
mod webhook;

pub(crate) use component::secret_names;
pub use keeper::{Identity, Keeper, KeeperError};
