//! Nodes with synchronous writes, which acknowledge only data that is on their disks.
use super::*;
use orbweb_protocol::headroom::Headroom;

impl Mesh {
    /// Three nodes. Those in `synchronous` count as replicas only for data that is on their disks.
    fn with_disks(synchronous: &[Incarnation]) -> Self {
        let mut mesh = Self::new();
        let nodes = [4, 5, 6].map(Incarnation);
        mesh.machines =
            nodes.map(|node| (node, StateMachine::new(node, SETTINGS, node.0 as u64))).into();
        for node in synchronous {
            let machine = mesh.machines.get_mut(node).expect("one of the three");
            machine.disk().require_sync();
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
        let mut mesh = Mesh::with_disks(&[4, 5, 6].map(Incarnation));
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
    let mut mesh = Mesh::with_disks(&[4, 5, 6].map(Incarnation));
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
    let mut mesh = Mesh::with_disks(&[4, 5, 6].map(Incarnation));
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
