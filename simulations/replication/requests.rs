//! How an owner serves the requests of clients. Those that it can't serve yet wait until the protocol unblocks them.
use std::collections::{BTreeMap, BTreeSet};

use orbweb_primitives::ids::Slot;
use orbweb_primitives::time::Millis;
use orbweb_replication::{
    AfterSync, CommitRule, Context, Entry, Node, OwnedSlot, Replica, SetPhase,
};

use crate::data::{Change, Data};
use crate::register::{Content, Version};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Operation {
    Append,
    ReadList,
    Write,
    ReadRegister,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    /// Unique in a run. It is also the item that is appended, or the value that is written.
    pub(crate) number: u64,
    pub(crate) slot: Slot,
    pub(crate) operation: Operation,
    pub(crate) started_at: Millis,
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) request: Request,
    /// The committed items of the list that was read, or all values that the register has had.
    pub(crate) numbers: Vec<u64>,
}

/// The response to an append that waits for the disk.
#[derive(Debug)]
pub(crate) struct Unsynced {
    pub(crate) response: Response,
    /// Whether its commit needed two zones.
    pub(crate) is_in_two_zones: bool,
}

/// The application's state on one node.
#[derive(Debug, Default)]
pub(crate) struct Server {
    pub(crate) waiting: BTreeMap<Slot, Vec<Request>>,
    /// The responses to appends that wait for the disk.
    pub(crate) unsynced: AfterSync<Unsynced>,
    /// The slots that stand for large ones.
    pub(crate) large_slots: BTreeSet<Slot>,
}

pub(crate) type Owned<'a> = OwnedSlot<'a, Server>;
pub(crate) type Cx<'a> = Context<'a, Server>;

/// Returns a slot's data in order to modify it.
pub(crate) fn open<'a>(
    replica: &'a mut Replica<Server>,
    slot: Slot,
    node: &mut Node<Server>,
) -> &'a mut Data {
    node.disk.record_write(slot);
    let data = replica.open(slot, node);
    data.is_large = node.app.large_slots.contains(&slot);
    data
}

pub(crate) fn serve_waiting(slot: &mut Owned<'_>, cx: &mut Cx<'_>) {
    for request in cx.node.app.waiting.remove(&slot.id).unwrap_or_default() {
        if !serve(slot, request, cx) {
            cx.node.app.waiting.entry(slot.id).or_default().push(request);
        }
    }
}

/// Returns false if the request must wait.
fn serve(slot: &mut Owned<'_>, request: Request, cx: &mut Cx<'_>) -> bool {
    if cx.node.cluster.required_replicas() == 0 {
        return false;
    }

    match request.operation {
        Operation::Append => append(slot, request, cx),
        Operation::ReadList => read_list(slot, request, cx),
        Operation::Write => write(slot, Content::Value(request.number), request, cx),
        Operation::ReadRegister => read_register(slot, request, cx),
    }
}

fn append(slot: &mut Owned<'_>, request: Request, cx: &mut Cx<'_>) -> bool {
    let is_ready = slot.owner.accepts_writes(slot.id, cx) && slot.owner.accepts_changes();
    if is_ready {
        propose(slot, Change::Append(vec![request.number]), cx).waiters = Some(request);
    }
    is_ready
}

fn read_list(slot: &mut Owned<'_>, request: Request, cx: &mut Cx<'_>) -> bool {
    if slot.owner.may_miss_data(cx.now) {
        return false;
    }

    let is_ready =
        slot.owner.ensure_lease(CommitRule::AnyReplicas, slot.id, request.started_at, cx);
    if is_ready {
        let numbers =
            slot.replica.data().into_iter().flat_map(|data| data.list.committed()).collect();
        cx.out.responses.push(Response { request, numbers });
    }
    is_ready
}

fn write(slot: &mut Owned<'_>, content: Content, request: Request, cx: &mut Cx<'_>) -> bool {
    if slot.owner.may_miss_registered_data(cx.node, cx.now)
        || !slot.owner.accepts_writes(slot.id, cx)
    {
        return false;
    }

    slot.take_over(cx);
    let is_ready = slot.request_set(cx) == SetPhase::Serving && slot.confirm_set(cx);
    if is_ready {
        propose_version(slot, content, cx).waiters = Some(request);
    }
    is_ready
}

fn read_register(slot: &mut Owned<'_>, request: Request, cx: &mut Cx<'_>) -> bool {
    if slot.request_set(cx) != SetPhase::Serving {
        return false;
    }

    // Uncommitted versions are read through the log.
    let register = slot.replica.data().map(|data| &data.register);
    let has_logged_version =
        slot.owner.log().is_some_and(|log| log.first_registered_change(0).is_some());
    if has_logged_version {
        return write(slot, Content::Empty, request, cx);
    }

    let is_ready =
        slot.owner.ensure_lease(CommitRule::RegisteredSet, slot.id, request.started_at, cx);
    if is_ready {
        let numbers = register.map(|it| it.values(None)).unwrap_or_default();
        cx.out.responses.push(Response { request, numbers });
    }
    is_ready
}

pub(crate) fn propose_version<'a>(
    slot: &'a mut Owned<'_>,
    content: Content,
    cx: &mut Cx<'_>,
) -> &'a mut Entry<Server> {
    let version = Version { stamp: slot.next_stamp(), content };
    let base = open(slot.replica, slot.id, cx.node).register.digest();
    propose(slot, Change::Write { version, base }, cx)
}

/// Applies a change, and appends it to the log.
pub(crate) fn propose<'a>(
    slot: &'a mut Owned<'_>,
    change: Change,
    cx: &mut Cx<'_>,
) -> &'a mut Entry<Server> {
    let is_applied = open(slot.replica, slot.id, cx.node).apply(&change);
    assert!(is_applied, "{change:?} doesn't continue the owner's register");
    cx.out.stored.extend(change.numbers());

    let Owned { id, epoch, owner, app, replica } = slot;
    OwnedSlot { id: *id, epoch: *epoch, owner, app, replica }.append(change, cx)
}
