//! Registers cache nodes, records their starts, and sets the layout.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use super::Refusal;
use super::transaction::Transaction;
use crate::command::{BootNode, LAYOUT_SLOTS_MAX, RegisterNode, RemoveNodes, SetLayout, SetSize, SetZones};
use crate::feature_level::FeatureLevel;
use crate::id::NodeId;
use crate::outcome::{Outcome, Rejected};
use crate::read::Read;
use crate::record::{Addresses, CLOCK_SKEW_MAX_MS, LayoutRecord, NodeRecord, nonce_key};
use crate::view;

/// Longest address or zone: a DNS name of 253 bytes, a port, and some reserve.
const NAME_BYTES_MAX: usize = 512;

pub(super) fn register<R: Read>(tx: &mut Transaction<R>, command: &RegisterNode) -> Result<Outcome, Refusal> {
    check_addresses(&command.addresses)?;
    check_length("zone", &command.zone)?;
    let level = tx.cluster()?.feature_level;
    if command.feature_level < level {
        return Err(Rejected::NodeTooOld { node: None, level }.into());
    }
    let existing_id = view::node_of_nonce(tx, command.nonce)?;
    let id = match existing_id {
        Some(id) => id,
        None => allocate(tx)?,
    };
    let before = view::node(tx, id)?;
    let node = NodeRecord {
        nonce: command.nonce,
        addresses: command.addresses.clone(),
        zone: command.zone.clone(),
        feature_level: command.feature_level,
        boot_count: before.as_ref().map_or(0, |node| node.boot_count),
        last_log: before.as_ref().and_then(|node| node.last_log),
        abandoned_below: before.as_ref().map_or(0, |node| node.abandoned_below),
    };
    tx.put(&id.to_key(), &node);
    tx.put(&nonce_key(command.nonce), &id);
    Ok(Outcome::NodeRegistered { id })
}

pub(super) fn boot<R: Read>(tx: &mut Transaction<R>, command: &BootNode) -> Result<Outcome, Refusal> {
    let id = command.node;
    let mut node = existing(tx, id)?;
    let level = tx.cluster()?.feature_level;
    if command.feature_level < level {
        return Err(Rejected::NodeTooOld { node: Some(id), level }.into());
    }
    if !is_next_boot(&node, command) {
        return Err(Rejected::NodeWentBackwards {
            node: id,
            boot_count: node.boot_count,
            last_log: node.last_log,
        }
        .into());
    }
    if let Some(addresses) = &command.addresses {
        check_addresses(addresses)?;
        node.addresses = addresses.clone();
    }
    node.boot_count = command.boot_count;
    node.last_log = command.last_log;
    node.feature_level = command.feature_level;
    tx.put(&id.to_key(), &node);
    Ok(Outcome::NodeBooted)
}

/// True for a later boot whose log is not behind, and for a repeated report of the recorded boot. If two disks report
/// the same boot with different logs, one disk is an older copy of the other.
fn is_next_boot(node: &NodeRecord, command: &BootNode) -> bool {
    match command.boot_count.cmp(&node.boot_count) {
        Ordering::Less => false,
        Ordering::Equal => command.last_log == node.last_log,
        Ordering::Greater => command.last_log >= node.last_log,
    }
}

pub(super) fn set_layout<R: Read>(tx: &mut Transaction<R>, command: &SetLayout) -> Result<Outcome, Refusal> {
    let mut layout = view::layout(tx)?;
    let version = layout.version;
    if version != command.expected_version {
        return Err(Rejected::LayoutChanged { version }.into());
    }
    let distinct: BTreeSet<NodeId> = command.slots.values().copied().collect();
    if distinct.len() != command.slots.len() || command.slots.len() > LAYOUT_SLOTS_MAX {
        return Err(Rejected::LayoutInvalid.into());
    }
    for id in distinct {
        existing(tx, id)?;
        layout.left.remove(&id);
    }
    layout.slots = command.slots.clone();
    Ok(put_layout(tx, layout))
}

pub(super) fn set_size<R: Read>(tx: &mut Transaction<R>, command: &SetSize) -> Result<Outcome, Refusal> {
    let mut layout = view::layout(tx)?;
    if command.size.nodes == 0 {
        return Err(Rejected::LayoutInvalid.into());
    }
    // A size from the future was set with a wrong clock, and would outrank all other sizes until that time.
    let latest_s = if tx.cluster()?.feature_level >= FeatureLevel::KEEPING {
        tx.now_ms().saturating_add(CLOCK_SKEW_MAX_MS) / 1000
    } else {
        u64::MAX
    };
    if layout
        .size
        .is_some_and(|size| size.created_at <= latest_s && !command.size.is_newer_than(&size))
    {
        let version = layout.version;
        return Ok(Outcome::LayoutSet { version });
    }
    layout.size = Some(command.size);
    Ok(put_layout(tx, layout))
}

pub(super) fn set_zones<R: Read>(tx: &mut Transaction<R>, command: &SetZones) -> Result<Outcome, Refusal> {
    let layout = view::layout(tx)?;
    command.zones.values().try_for_each(|zone| check_length("zone", zone))?;
    if command.zones.keys().any(|slot| *slot as usize >= LAYOUT_SLOTS_MAX) {
        return Err(Rejected::LayoutInvalid.into());
    }
    let zones = layout.zones_after(&command.zones);
    if zones == layout.zones {
        let version = layout.version;
        return Ok(Outcome::LayoutSet { version });
    }
    Ok(put_layout(tx, LayoutRecord { zones, ..layout }))
}

pub(super) fn remove<R: Read>(tx: &mut Transaction<R>, command: &RemoveNodes) -> Result<Outcome, Refusal> {
    let mut layout = view::layout(tx)?;
    for (id, slot) in &command.nodes {
        existing(tx, *id)?;
        layout.left.insert(*id, *slot);
    }
    layout.slots.retain(|_, id| !command.nodes.contains_key(id));
    if layout.slots.is_empty() {
        return Err(Rejected::LayoutInvalid.into());
    }
    // Ids only increase, so the lowest ids belong to the oldest nodes.
    while layout.left.len() > LAYOUT_SLOTS_MAX {
        layout.left.pop_first();
    }
    Ok(put_layout(tx, layout))
}

fn put_layout<R: Read>(tx: &mut Transaction<R>, layout: LayoutRecord) -> Outcome {
    let version = layout.version.saturating_add(1);
    tx.put(LayoutRecord::KEY, &LayoutRecord { version, ..layout });
    Outcome::LayoutSet { version }
}

/// Returns the record of a node, which must be registered.
pub(super) fn existing<R: Read>(tx: &Transaction<R>, node: NodeId) -> Result<NodeRecord, Refusal> {
    Ok(view::node(tx, node)?.ok_or(Rejected::UnknownNode { node })?)
}

fn allocate<R: Read>(tx: &mut Transaction<R>) -> Result<NodeId, Rejected> {
    let cluster = tx.cluster_mut()?;
    let id = cluster.next_node_id;
    cluster.next_node_id = id.next();
    Ok(id)
}

fn check_addresses(addresses: &Addresses) -> Result<(), Rejected> {
    check_length("registry address", &addresses.registry)?;
    check_length("grpc address", &addresses.grpc)?;
    check_length("admin address", &addresses.admin)
}

fn check_length(field: &str, text: &str) -> Result<(), Rejected> {
    if text.len() > NAME_BYTES_MAX {
        return Err(Rejected::FieldTooLong {
            field: field.to_owned(),
        });
    }
    Ok(())
}
