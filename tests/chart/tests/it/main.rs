//! Tests of the chart: they render it with Helm 3 and 4 and check the objects.
//!
//! `reference` generates the manual's pages for the configuration that the chart sets and the metrics that it monitors.

#![allow(clippy::unwrap_used, reason = "a test ends where it fails")]

mod access;
mod backup;
mod cluster;
mod configuration;
mod files;
mod helm;
mod install;
mod isolation;
mod kube_image_keeper_v1;
mod metrics;
mod mirror;
mod object_store;
mod objects;
mod platforms;
mod prefetch;
mod reference;
mod registries;
mod registry_ui;
mod releases;
mod replicas;
mod rollout;
mod schemas;
mod share;
mod sources;
mod startup_taint;
mod storage;
mod webhook;

use helm::{Chart, Objects, chart};
