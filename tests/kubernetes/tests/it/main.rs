//! End-to-end tests on Kubernetes.

#![allow(clippy::unwrap_used, reason = "a test ends where it fails")]

mod bare;
mod full;
mod ipv6;
mod manual;
mod short;
