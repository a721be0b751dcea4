//! Tests of real clusters while sources, nodes and disks fail, from the view of their clients.

mod bad_input;
mod cached;
mod clients;
mod cold;
mod crashes;
mod download;
mod fills;
mod raw_source;
mod slow_clients;
mod stored;
mod tags;
pub(crate) mod world;
