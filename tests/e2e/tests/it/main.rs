//! End-to-end tests: the real programs, a real source registry and real clients, on one machine.

#![allow(clippy::unwrap_used, reason = "a test ends where it fails")]

mod archives;
mod backup;
mod coalesce;
mod collection;
mod command_line;
mod crash;
mod disk_fails;
mod disk_full;
mod disk_hangs;
mod docker;
mod drill;
mod eviction;
mod extra_copies;
mod faults;
mod kill_points;
mod like_direct;
mod lost_disks;
mod mirrors;
mod object_store;
mod only_copies;
mod packages;
mod page;
mod platforms;
mod pull;
mod recalls;
mod relay;
mod releases;
mod resize;
mod rollouts;
mod running_pulls;
mod samples;
mod scrub;
mod share;
mod source;
mod source_answers;
mod source_faults;
mod stop_together;
mod tag_rules;
mod terminal;
mod turnover;
mod warm;
