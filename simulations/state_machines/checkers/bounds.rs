//! I10: the queues of a node stay within their limits.
use anyhow::ensure;
use orbweb_delivery::operations::OPERATIONS_MAX;
use orbweb_delivery::router::QUERIES_MAX;
use orbweb_delivery::state_machine::StateMachine;
use orbweb_protocol::ids::Incarnation;
use orbweb_slots::parked::PARKED_MAX;

pub(crate) fn check(node: Incarnation, machine: &StateMachine) -> anyhow::Result<()> {
    let status = machine.status();
    let pending_max = (OPERATIONS_MAX + QUERIES_MAX) as u64;
    ensure!(
        status.pending <= pending_max,
        "I10: {} requests are pending on {node:?}",
        status.pending
    );
    ensure!(
        status.parked <= PARKED_MAX as u64,
        "I10: {} frames are parked on {node:?}",
        status.parked
    );
    let uncommitted = machine.ownership().max_uncommitted();
    ensure!(
        uncommitted <= orbweb_replication::UNCOMMITTED_MAX + OPERATIONS_MAX,
        "I10: {uncommitted} changes of one slot are uncommitted on {node:?}"
    );
    Ok(())
}
