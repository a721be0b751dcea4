//! The cluster that `kuik up` runs on this machine: its data directory, certificates, ports and processes.

pub(crate) mod banner;
pub(crate) mod binaries;
pub(crate) mod certificates;
pub(crate) mod child_config;
pub(crate) mod child_log;
pub(crate) mod cluster;
pub(crate) mod config_files;
pub(crate) mod config_reload;
pub(crate) mod control;
pub(crate) mod data_dir;
pub(crate) mod demo;
pub(crate) mod port_owner;
pub(crate) mod ports;
pub(crate) mod readiness;
pub(crate) mod ready_file;
pub(crate) mod scale_down;
pub(crate) mod settings;
pub(crate) mod share;
pub(crate) mod size;
pub(crate) mod supervisor;
