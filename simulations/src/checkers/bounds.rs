//! I10: the queues of a node stay within their limits.
use anyhow::ensure;
use orbweb::delivery::operations::OPERATIONS_MAX;
use orbweb::delivery::router::QUERIES_MAX;
use orbweb::delivery::state_machine::StateMachine;
use orbweb::ownership::parked::PARKED_MAX;
use orbweb::protocol::ids::Incarnation;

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
        uncommitted <= orbweb::ownership::UNCOMMITTED_MAX + OPERATIONS_MAX,
        "I10: {uncommitted} changes of one slot are uncommitted on {node:?}"
    );
    Ok(())
}
