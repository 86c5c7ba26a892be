//! The wait for the disks: with `data_sync = "0s"` every commit, and by default only writers. Disks are written only
//! when a test says so.
use super::handover::cluster_state_event;
use super::locks::{is_granted, key, lock, lock_holder, read};
use super::*;
use orbweb_protocol::disk::append;
use orbweb_protocol::headroom::Headroom;
use orbweb_protocol::peer::Outcome;
use orbweb_protocol::value::{
    Transaction, Ttl, ValueEdit, ValueKey, ValueReply, ValueRequest, ValueStep,
};
use orbweb_slots::disk::SyncPolicy;

const NODES: [Incarnation; 3] = [Incarnation(4), Incarnation(5), Incarnation(6)];

impl Mesh {
    /// Three nodes. Those in `synchronous` count as replicas only for data that is on their disks.
    fn with_disks(synchronous: &[Incarnation]) -> Self {
        Self::with_policy(SyncPolicy::BeforeCommit, synchronous)
    }

    fn with_default_disks() -> Self {
        Self::with_policy(SyncPolicy::BeforeAcknowledgement, &NODES)
    }

    fn with_policy(policy: SyncPolicy, synchronous: &[Incarnation]) -> Self {
        let mut mesh = Self::new();
        let nodes = NODES;
        mesh.machines =
            nodes.map(|node| (node, StateMachine::new(node, SETTINGS, node.0 as u64))).into();
        for node in synchronous {
            let machine = mesh.machines.get_mut(node).expect("one of the three");
            machine.disk().set_sync_policy(policy);
            machine.disk().enable_journal([]);
        }
        mesh.set_view(&nodes);
        mesh.run(500);
        mesh
    }

    /// Writes all pending journal batches of a node to its disk.
    fn sync_disk(&mut self, node: Incarnation) {
        while let Some(batch) = self.awaited_batch(node) {
            self.inject(node, Event::JournalSynced(batch));
            self.run(20);
        }
    }

    fn sync_disks(&mut self, nodes: [Incarnation; 2]) {
        for node in nodes {
            self.sync_disk(node);
        }
    }

    /// Writes the disks of all nodes until nothing waits. Returns the bytes that they have written.
    fn sync_all(&mut self) -> usize {
        let mut bytes = Vec::new();
        for node in NODES.repeat(8) {
            let machine = self.machines.get_mut(&node).expect("a node");
            let batch = machine.disk().take_batch(Millis(self.now), &Default::default());
            let synced = Event::JournalSynced(batch.number);
            for record in batch.into_records() {
                append(&mut bytes, &record).expect("records are serializable");
            }
            self.inject(node, synced);
            self.run(20);
        }
        bytes.len()
    }

    /// Makes a request while the disks work. Also returns the bytes that they have written.
    fn request_with_disks(&mut self, node: Incarnation, kind: RequestKind) -> (Reply, usize) {
        let number = self.start_request(node, alice(), kind);
        let bytes = self.sync_all();
        (self.replies.remove(&number).expect("a reply"), bytes)
    }

    /// The number of a node's next journal batch, if something waits for it.
    fn awaited_batch(&mut self, node: Incarnation) -> Option<u64> {
        let machine = self.machines.get_mut(&node).expect("a node");
        let batch = machine.disk().take_batch(Millis(self.now), &Default::default());
        batch.has_waiters.then_some(batch.number)
    }

    /// The number of replicas in the reply to a publication; `None` if there is no reply yet.
    fn acked_replicas(&self, number: u64) -> Option<u8> {
        match self.replies.get(&number) {
            Some(Reply::Published { copies, .. }) => Some(*copies),
            None => None,
            other => panic!("neither published nor pending: {other:?}"),
        }
    }
}

#[test]
fn a_publication_is_acknowledged_when_it_is_on_enough_disks() {
    for first in [0, 1] {
        let mut mesh = Mesh::with_disks(&NODES);
        let [owner, follower, third] = mesh.roles();
        let number = mesh.start_request(third, alice(), publication("a"));
        mesh.run(100);
        assert_eq!(mesh.acked_replicas(number), None, "it is on no disk");
        let sync_order = [owner, follower];
        mesh.sync_disk(sync_order[first]);
        assert_eq!(mesh.acked_replicas(number), None, "it is on one disk");
        assert_eq!(mesh.take_publications(), [], "it isn't delivered yet");
        mesh.sync_disk(sync_order[1 - first]);
        assert_eq!(mesh.acked_replicas(number), Some(2));
    }
}

#[test]
fn nodes_without_synchronous_writes_count_as_replicas_immediately() {
    let [owner, follower, _] = Mesh::with_disks(&[]).roles();
    for (synchronous, other) in [(owner, follower), (follower, owner)] {
        let mut mesh = Mesh::with_disks(&[synchronous]);
        for node in [owner, follower] {
            let number = mesh.start_request(node, alice(), publication("a"));
            mesh.run(100);
            assert_eq!(
                mesh.acked_replicas(number),
                None,
                "{synchronous} doesn't have it, only {other}"
            );
            mesh.sync_disk(synchronous);
            assert_eq!(mesh.acked_replicas(number), Some(2));
        }
    }
}

#[test]
fn a_snapshot_counts_as_a_replica_once_it_is_on_disk() {
    let mut mesh = Mesh::with_disks(&NODES);
    let [owner, follower, third] = mesh.roles();
    let number = mesh.start_request(owner, alice(), publication("a"));
    mesh.run(20);
    mesh.sync_disks([owner, follower]);
    assert_eq!(mesh.acked_replicas(number), Some(2));
    mesh.kill(owner);
    let is_replicated = |mesh: &Mesh| {
        mesh.machines[&follower].ownership().replication_report().is_fully_replicated()
    };
    mesh.run(2_000);
    assert!(!is_replicated(&mesh), "no disk has all the data of the new owner and its follower");
    mesh.sync_disk(follower);
    assert!(!is_replicated(&mesh), "the replica of {third} isn't on its disk");
    mesh.sync_disk(third);
    mesh.run(100);
    mesh.sync_disk(follower);
    assert!(is_replicated(&mesh));
}

#[test]
fn a_node_with_a_failing_disk_refuses_writes_and_recovers_later() {
    let mut mesh = Mesh::with_disks(&NODES);
    let [owner, follower, third] = mesh.roles();
    let pending = mesh.start_request(third, alice(), publication("a"));
    mesh.run(20);
    let batch = mesh.awaited_batch(owner).expect("an awaited batch");
    let machine = mesh.machines.get_mut(&owner).expect("a node");
    machine.disk().record_write_failure(batch, vec![alice().slot(SLOTS)]);
    assert_eq!(machine.usage().headroom, Headroom::DiskFailed);
    assert_eq!(mesh.request(third, publication("b")), Reply::Failed(ErrorCode::NoDisk));
    assert_eq!(mesh.set_attribute(third, "theme", "dark"), Reply::Failed(ErrorCode::NoDisk));
    assert_eq!(mesh.acked_replicas(pending), None);
    mesh.sync_disks([owner, follower]);
    assert_eq!(mesh.acked_replicas(pending), Some(2), "it was written after all");
    let number = mesh.start_request(third, alice(), publication("c"));
    mesh.run(20);
    mesh.sync_disks([owner, follower]);
    assert_eq!(mesh.acked_replicas(number), Some(2));
    // If a follower can't write, the owners of its slots are notified.
    mesh.inject(owner, Event::Headroom([(follower, Headroom::DiskFailed)].into()));
    assert_eq!(mesh.request(third, publication("d")), Reply::Failed(ErrorCode::NoDisk));
}

#[test]
fn by_default_subscribers_wait_for_no_disk_and_the_publisher_for_one() {
    let mut mesh = Mesh::with_default_disks();
    let [owner, follower, third] = mesh.roles();
    mesh.connect(third, 1);

    for (publisher, responder) in [(owner, owner), (third, owner), (follower, follower)] {
        // The follower delivers early only while one of its clients subscribes.
        if publisher == follower {
            mesh.connect(follower, 2);
        }
        let number = mesh.start_request(publisher, alice(), publication("a"));
        mesh.run(100);
        assert!(mesh.take_publications().contains(&(third, "a".to_owned())));
        assert_eq!(mesh.acked_replicas(number), None, "it is on no disk");

        mesh.sync_disk(responder);
        assert_eq!(mesh.acked_replicas(number), Some(2));
    }
}

#[test]
fn a_batch_that_was_taken_before_a_publication_does_not_acknowledge_it() {
    let mut mesh = Mesh::with_default_disks();
    let [owner, _, third] = mesh.roles();
    let first = mesh.start_request(third, alice(), publication("a"));
    mesh.run(20);
    let batch = mesh.awaited_batch(owner).expect("an awaited batch");
    let second = mesh.start_request(third, alice(), publication("b"));
    mesh.run(20);

    mesh.inject(owner, Event::JournalSynced(batch));
    mesh.run(20);
    assert_eq!([first, second].map(|it| mesh.acked_replicas(it)), [Some(2), None]);
}

#[test]
fn a_retry_at_the_next_owner_waits_for_that_disk() {
    let mut mesh = Mesh::with_default_disks();
    let [owner, follower, third] = mesh.roles();
    let number = mesh.start_request(third, alice(), publication("a"));
    mesh.run(500);
    mesh.kill(owner);
    mesh.sync_disk(third);
    mesh.run(1_000);
    assert_eq!(mesh.acked_replicas(number), None);

    mesh.sync_disk(follower);
    assert_eq!(mesh.acked_replicas(number), Some(2));
    assert_eq!(mesh.history_len(third), Ok(1));
}

#[test]
fn a_leaving_node_stays_until_the_disk_of_the_next_owner_has_its_data() {
    let mut mesh = Mesh::with_default_disks();
    let [owner, follower, third] = mesh.roles();
    mesh.request_with_disks(third, publication("a"));

    mesh.inject(owner, Event::Leave);
    for node in NODES {
        mesh.inject(node, cluster_state_event(&[follower, third], &[owner], Serving::Full));
    }
    for _ in 0..20 {
        mesh.sync_disks([owner, third]);
        mesh.run(200);
    }
    assert!(mesh.drained.is_empty());

    mesh.sync_all();
    assert_eq!(mesh.drained.len(), 1);
}

#[test]
fn by_default_a_value_waits_for_the_disks_of_all_its_replicas() {
    for first in [0, 1] {
        let mut mesh = Mesh::with_default_disks();
        let roles @ [_, _, third] = mesh.roles();
        mesh.request_with_disks(third, super::locks::unlock());

        let number = mesh.start_request(third, alice(), lock("a"));
        mesh.run(100);
        mesh.sync_disk(roles[first]);
        let reading = mesh.start_request(third, alice(), read());
        mesh.run(100);
        assert!(mesh.replies.is_empty(), "it is on one disk: {:?}", mesh.replies);

        mesh.sync_all();
        assert_eq!(mesh.replies.remove(&number).map(is_granted), Some(Ok(true)));
        assert_eq!(mesh.replies.remove(&reading).map(lock_holder), Some(Some("a".into())));
    }
}

#[test]
fn an_operation_that_changes_nothing_needs_no_disk_and_keeps_its_reply_through_a_failover() {
    let mut mesh = Mesh::with_default_disks();
    let [owner, follower, third] = mesh.roles();
    mesh.request_with_disks(third, lock("a"));
    mesh.run(2_000);
    mesh.sync_all();

    assert_eq!(is_granted(mesh.request(third, lock("b"))), Ok(false));
    mesh.run(2_000);
    assert_eq!(mesh.sync_all(), 0, "bytes were written");

    mesh.drop_if = |frame| matches!(frame, PeerFrame::Result { .. });
    let number = mesh.start_request(third, alice(), lock("c"));
    mesh.run(20);
    mesh.drop_if = |_| false;
    mesh.kill(owner);
    for _ in 0..10 {
        mesh.sync_disks([follower, third]);
        mesh.run(100);
    }
    assert_eq!(mesh.replies.remove(&number).map(is_granted), Some(Ok(false)));
}

/// Changes another key in the slot of the lock.
fn edit_neighbour(edit: ValueEdit) -> RequestKind {
    let name = |number: u32| ValueKey::new(key().space(), number.to_string().as_bytes());
    let mut keys = (0..).flat_map(name);
    let neighbour = keys.find(|it| it.slot(SLOTS) == key().slot(SLOTS)).expect("a key");
    let request = ValueRequest::Run(ValueStep::new(neighbour, edit).into());
    RequestKind::Operation(OperationBody::Values(request.into()))
}

fn set_neighbour() -> RequestKind {
    edit_neighbour(ValueEdit::Set("1".into(), Ttl::Infinite))
}

#[test]
fn an_operation_that_changes_nothing_waits_only_for_writes_of_its_own_keys() {
    let mut mesh = Mesh::with_default_disks();
    let [owner, follower, third] = mesh.roles();
    mesh.request_with_disks(third, lock("a"));
    mesh.run(2_000);

    let write = mesh.start_request(third, alice(), set_neighbour());
    assert_eq!(is_granted(mesh.request(third, lock("b"))), Ok(false));

    // The write follows a pause, so its result waits for a second commit.
    for node in [owner, follower] {
        let batch = mesh.awaited_batch(node).expect("an awaited batch");
        mesh.inject(node, Event::JournalSynced(batch));
    }
    assert_eq!(is_granted(mesh.request(third, lock("b"))), Ok(false));
    assert!(!mesh.replies.contains_key(&write));

    mesh.request_with_disks(third, super::locks::unlock());
    let [first, second] = ["c", "d"].map(|it| mesh.start_request(third, alice(), lock(it)));
    mesh.run(200);
    assert!(!mesh.replies.contains_key(&second), "the lock that refuses it may still be lost");
    mesh.sync_all();
    let granted = [first, second].map(|it| mesh.replies.remove(&it).map(is_granted));
    assert_eq!(granted, [Some(Ok(true)), Some(Ok(false))]);
}

#[test]
fn an_early_reply_counts_only_if_no_other_node_has_got_the_operation() {
    let mut mesh = Mesh::with_default_disks();
    let [owner, follower, third] = mesh.roles();
    mesh.request_with_disks(third, lock("a"));

    mesh.drop_if = |frame| matches!(frame, PeerFrame::Result { .. });
    let number = mesh.start_request(third, alice(), lock("b"));
    mesh.inject(third, cluster_state_event(&[follower, third], &[], Serving::Full));
    let outcome = Outcome::Unchanged(ValueReply::Conflict);
    let result = PeerFrame::Result { slot: key().slot(SLOTS), number: 2, outcome };
    mesh.inject(third, Event::Frames { from: owner, frames: vec![result] });

    assert_eq!(mesh.replies.get(&number), None);
}

#[test]
fn requests_that_would_wait_for_a_failed_disk_are_refused_at_once() {
    let mut mesh = Mesh::with_default_disks();
    let [owner, _, third] = mesh.roles();
    mesh.request_with_disks(third, set_neighbour());
    let stuck = mesh.start_request(third, alice(), lock("a"));
    mesh.run(20);
    let batch = mesh.awaited_batch(owner).expect("an awaited batch");
    let machine = mesh.machines.get_mut(&owner).expect("a node");
    machine.disk().record_write_failure(batch, vec![key().slot(SLOTS)]);

    for request in [read(), lock("b"), set_neighbour()] {
        assert_eq!(mesh.request(owner, request), Reply::Failed(ErrorCode::NoDisk));
    }
    assert!(matches!(mesh.request(owner, edit_neighbour(ValueEdit::ReadOnly)), Reply::Values(_)));

    mesh.sync_all();
    assert_eq!(mesh.replies.remove(&stuck).map(is_granted), Some(Ok(true)));
}

#[test]
fn a_large_read_beside_a_write_reaches_no_disk() {
    const LARGE: usize = 50_000;
    let run = |steps: &[ValueStep]| {
        let transaction = Transaction { guards: Vec::new(), steps: steps.into() };
        RequestKind::Operation(OperationBody::Values(ValueRequest::Run(transaction).into()))
    };
    let mut mesh = Mesh::with_default_disks();
    let [.., third] = mesh.roles();
    let set = ValueEdit::Set(vec![7; LARGE].into(), Ttl::Infinite);
    let (_, bytes) = mesh.request_with_disks(third, run(&[ValueStep::new(key(), set)]));
    assert!(bytes > 2 * LARGE, "both replicas store the value");

    let get = ValueStep::new(key(), ValueEdit::ReadOnly).returning_previous();
    let expire = ValueStep::new(key(), ValueEdit::SetTtl(Ttl::Ms(60_000)));
    let (reply, bytes) = mesh.request_with_disks(third, run(&[get, expire]));
    assert!(matches!(reply, Reply::Values(reply) if reply.size_bytes() > LARGE));
    assert!((1..2_000).contains(&bytes), "{bytes} bytes were written");
}

#[test]
fn by_default_a_failed_disk_refuses_only_those_who_would_wait_for_it() {
    let mut mesh = Mesh::with_default_disks();
    let [owner, follower, third] = mesh.roles();
    mesh.machines.get_mut(&owner).expect("a node").disk().record_stall();
    mesh.connect(third, 1);
    assert_eq!(mesh.request(third, publication("a")), Reply::Failed(ErrorCode::NoDisk));
    assert_eq!(mesh.set_attribute(third, "theme", "dark"), Reply::Failed(ErrorCode::NoDisk));

    mesh.request_with_disks(third, super::locks::unlock());
    mesh.inject(owner, Event::Headroom([(follower, Headroom::DiskFailed)].into()));
    assert_eq!(mesh.request(third, lock("a")), Reply::Failed(ErrorCode::NoDisk));
    assert!(matches!(mesh.request_with_disks(third, publication("b")).0, Reply::Published { .. }));
}
