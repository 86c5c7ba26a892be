//! How the list and the register react to the events of the protocol: this is all that `Application` needs.
use orbweb_primitives::ids::Slot;
use orbweb_replication::{
    Application, Entry, FollowedSlot, IncomingPart, Merged, NodeEvent, OwnerEvent, ReplicaEvent,
    Replicated, Route, SlotState,
};

use crate::data::{Change, Part};
use crate::register::Content;
use crate::requests::{
    Cx, Owned, Response, Server, Unsynced, open, propose, propose_version, serve_waiting,
};

impl Application for Server {
    fn on_owner(slot: &mut Owned<'_>, event: OwnerEvent<'_, Self>, cx: &mut Cx<'_>) {
        match event {
            OwnerEvent::Won { .. } => cx.out.won.push(slot.id),
            OwnerEvent::Adopted => append_uncommitted(slot, cx),
            OwnerEvent::Committed { entry, .. } => complete(slot, entry, cx),
            OwnerEvent::Unblocked => serve_waiting(slot, cx),

            OwnerEvent::UncleanFailover => {
                open(slot.replica, slot.id, cx.node).register.record_unclean_failover(slot.epoch);
            }
            OwnerEvent::TakeOver => {
                slot.app.takeover = Some(slot.next_stamp());
                propose_version(slot, Content::Takeover, cx);
            }
            OwnerEvent::SetReady => {
                if let Some((takeover, data)) = slot.app.takeover.zip(slot.replica.data_mut()) {
                    data.register.commit(takeover);
                }
            }
            OwnerEvent::Confirm => {
                propose_version(slot, Content::Empty, cx);
            }
            OwnerEvent::Confirming => {
                if !slot.app.held.is_empty() && slot.confirm_set(cx) {
                    cx.out.responses.append(&mut slot.app.held);
                }
            }

            // These are for applications that keep state about other nodes, or that write a journal.
            OwnerEvent::Reported(_)
            | OwnerEvent::Announced { .. }
            | OwnerEvent::LateReport(..)
            | OwnerEvent::LatePromise(_)
            | OwnerEvent::Departed(_)
            | OwnerEvent::Progress
            | OwnerEvent::CommitSent => {}
        }
    }

    fn on_replica(slot: &mut SlotState<Self>, event: ReplicaEvent<'_, Self>, cx: &mut Cx<'_>) {
        let Some(mut slot) = slot.followed() else { return };
        match event {
            ReplicaEvent::Restarted => slot.app.clear(),
            ReplicaEvent::Stored { first, changes } => {
                cx.out.stored.extend(changes.iter().flat_map(|change| change.numbers()));
                slot.app.extend((first..).zip(changes.iter().cloned()));
            }
            ReplicaEvent::Committed => apply_pending(&mut slot, cx),
            ReplicaEvent::Verified => open(slot.replica, slot.id, cx.node).list.commit_all(),
            ReplicaEvent::SnapshotMerged(_) | ReplicaEvent::Absorbed => {}
        }
    }

    fn on_node(event: NodeEvent<'_, Self>, cx: &mut Cx<'_>) {
        match event {
            NodeEvent::CaughtUp => cx.out.has_caught_up = true,
            NodeEvent::Synced(batch) => {
                // A second zone may have appeared meanwhile. The outcome of such an append stays unknown.
                let needs_zones = cx.node.cluster.requires_two_zones();
                let released = cx.node.app.unsynced.release(batch);
                let valid = released.filter(|it| it.is_in_two_zones || !needs_zones);
                cx.out.responses.extend(valid.map(|it| it.response));
            }
            NodeEvent::Promised(slot, _) | NodeEvent::Rerouted(slot, Route::Redirect(_)) => {
                cx.node.app.waiting.remove(&slot);
            }
            _ => {}
        }
    }

    fn merge(
        slot: &mut SlotState<Self>,
        incoming: IncomingPart<'_, Self>,
        cx: &mut Cx<'_>,
    ) -> Option<Merged> {
        let Part { list, register, .. } = incoming.part;
        let owner = slot.promised().owner;
        let is_owner = owner == cx.node.me;

        let data = open(&mut slot.replica, slot.id, cx.node);
        let before = Self::digest(data);
        data.list.merge(&list);
        let is_accepted = match register {
            None => true,
            Some(register) if is_owner => {
                data.register.merge(register);
                true
            }
            Some(register) => owner == incoming.from && data.register.install(register),
        };

        cx.out.stored.extend(data.numbers());
        Some(Merged {
            has_changed: Self::digest(data) != before,
            is_complete: true,
            lacks_registered_data: false,
            refused_as: (!is_accepted).then(|| Self::digest(data) ^ data.register.refused_digest()),
            is_from_non_owner: false,
            epoch: data.register.epoch(),
        })
    }

    fn catch_up(slot: &mut FollowedSlot<'_, Self>, cx: &mut Cx<'_>) -> bool {
        apply_pending(slot, cx);
        true
    }

    fn has_waiting_requests(&self, slot: Slot) -> bool {
        self.waiting.contains_key(&slot)
    }
}

/// Appends the items again of which this owner doesn't know that they are committed.
fn append_uncommitted(slot: &mut Owned<'_>, cx: &mut Cx<'_>) {
    let items: Vec<u64> =
        slot.replica.data().into_iter().flat_map(|data| data.list.uncommitted()).collect();
    if !items.is_empty() {
        propose(slot, Change::Append(items), cx);
    }
}

/// Commits a change in the owner's data, and responds to its request.
fn complete(slot: &mut Owned<'_>, entry: Entry<Server>, cx: &mut Cx<'_>) {
    let data = slot.replica.data_mut().expect("the change was applied");
    data.commit(&entry.change);
    let Some(request) = entry.waiters else { return };

    match &*entry.change {
        Change::Append(_) => {
            let response = Response { request, numbers: Vec::new() };
            let node = &mut *cx.node;
            let held = Unsynced { response, is_in_two_zones: node.cluster.requires_two_zones() };
            let unheld = node.app.unsynced.hold(slot.id, held, &mut node.disk);
            cx.out.responses.extend(unheld.map(|it| it.response));
        }
        Change::Write { version, .. } => {
            let response = Response { request, numbers: data.register.values(Some(version.stamp)) };
            match slot.owner.is_confirmed() {
                true => cx.out.responses.push(response),
                false => slot.app.held.push(response),
            }
        }
    }
}

/// Applies a follower's changes that continue its data, and commits as many as it may. The others wait for a snapshot.
fn apply_pending(slot: &mut FollowedSlot<'_, Server>, cx: &mut Cx<'_>) {
    if slot.app.is_empty() {
        return;
    }

    let committed = slot.follower.committed();
    let data = open(slot.replica, slot.id, cx.node);
    slot.app.retain(|(index, change)| {
        let is_done = data.apply(change) && *index <= committed;
        if is_done {
            data.commit(change);
        }
        !is_done
    });
}
