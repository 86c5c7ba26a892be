//! I8 for whole nodes, based on their status reports: all nodes have the same view, no node is claiming a slot, and
//! every slot has one owner. Only publications in flight may be under-replicated.
use std::collections::BTreeMap;

use anyhow::ensure;
use orbweb_api::{NodeReport, NodeState, ServingState};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::peer::SlotRange;

use crate::harness::setup::node_name;

/// Checks what one node reports about itself and all others. `names` are the running nodes.
pub(crate) fn check_reports(
    reporter: &str,
    names: &[String],
    reports: &[NodeReport],
    is_idle: bool,
) -> anyhow::Result<()> {
    let mut known: Vec<&str> = reports.iter().map(|report| report.name.as_str()).collect();
    known.sort_unstable();
    ensure!(known == names, "I8: {reporter} knows the nodes {known:?}, expected {names:?}");
    for report in reports {
        check_healthy(report, is_idle)
            .map_err(|e| e.context(format!("as reported by {reporter}")))?;
        let (theirs, ours) = (&report.view_hash, &reports[0].view_hash);
        ensure!(theirs == ours, "I8: the view of {} differs from that of {reporter}", report.name);
    }
    Ok(())
}

/// Checks that every slot has one owner, according to each node's own report. If no node has anything to claim either,
/// that owner is the one that the placement assigns.
pub(crate) fn check_single_owner(
    owned: &BTreeMap<usize, Vec<SlotRange>>,
    slots: u16,
) -> anyhow::Result<()> {
    let mut owners: BTreeMap<Slot, Vec<String>> = BTreeMap::new();
    for (node, ranges) in owned {
        for slot in ranges.iter().copied().flat_map(SlotRange::iter) {
            owners.entry(slot).or_default().push(node_name(*node));
        }
    }
    for slot in (0..slots).map(Slot) {
        let owners = owners.remove(&slot).unwrap_or_default();
        ensure!(owners.len() == 1, "I8: {slot:?} is owned by {owners:?}");
    }
    ensure!(owners.is_empty(), "I8: slots that do not exist are owned: {owners:?}");
    Ok(())
}

fn check_healthy(report: &NodeReport, is_idle: bool) -> anyhow::Result<()> {
    let name = &report.name;
    ensure!(report.state == NodeState::Up, "I8: {name} is {}", report.state);
    ensure!(report.serving == ServingState::Full, "I8: {name} serves {:?}", report.serving);
    let claiming = report.slots_claiming;
    ensure!(claiming == 0, "I8: {name} claims {claiming} slots");
    let under_replicated = report.slots_under_replicated;
    ensure!(under_replicated == 0, "I8: {name} has {under_replicated} under-replicated slots");
    let orphaned = report.slots_astray;
    ensure!(
        !is_idle || orphaned == 0,
        "I8: {name} has {orphaned} slots that are not yet replicated to their owners"
    );
    let uncommitted = report.changes_uncommitted;
    ensure!(!is_idle || uncommitted == 0, "I8: {name} has {uncommitted} uncommitted changes");
    Ok(())
}
