//! The replication factor changes at run time. Nodes may learn of the change at different times.
use super::*;
use orbweb_replication::ReplicationReport;

impl Mesh {
    /// Changes the effective replication factor of these nodes.
    fn set_replication_factor(&mut self, copies: u8, to: &[Incarnation]) {
        self.copies = copies;
        let mut nodes = self.roles();
        nodes.sort_unstable();
        self.set_view_on(to, &nodes, &[]);
    }

    fn report(&self, node: Incarnation) -> ReplicationReport {
        self.machines[&node].status().replication
    }
}

#[test]
fn a_higher_factor_replicates_immediately_and_then_survives_two_failures() {
    let mut mesh = Mesh::new();
    let nodes = mesh.roles();
    let [owner, follower, third] = nodes;
    assert_eq!(mesh.set_attribute(third, "old", "1"), Reply::Changed { copies: 2 });
    mesh.set_replication_factor(3, &nodes);
    let ReplicationReport { required, replication_factor, configured, repairable, .. } =
        mesh.report(owner);
    assert_eq!(
        (required, replication_factor, configured, repairable),
        (3, 3, 2, 1),
        "the node is still configured for two replicas"
    );
    mesh.run(1_000);
    assert!(mesh.report(owner).is_fully_replicated(), "{:?}", mesh.report(owner));
    assert_eq!(mesh.set_attribute(third, "new", "2"), Reply::Changed { copies: 3 });

    mesh.machines.retain(|node, _| ![owner, follower].contains(node));
    mesh.copies = 1;
    mesh.set_view(&[third]);
    // For 5 s, the dead nodes might return with newer data.
    mesh.run(5_500);
    let kept = ["new", "old"].into_iter().zip(["2", "1"]);
    assert_eq!(
        mesh.attributes(third),
        kept.flat_map(|(key, value)| single_attribute(key, value)).collect::<Vec<_>>()
    );
}

#[test]
fn nodes_with_different_replication_factors_interoperate() {
    let mut mesh = Mesh::new();
    let nodes = mesh.roles();
    let [owner, follower, third] = nodes;
    mesh.set_replication_factor(3, &[owner]);
    mesh.run(1_000);
    assert_eq!(mesh.set_attribute(third, "k", "1"), Reply::Changed { copies: 3 });
    mesh.set_replication_factor(3, &[follower, third]);
    mesh.set_replication_factor(2, &[owner]);
    assert_eq!(mesh.set_attribute(third, "k", "2"), Reply::Changed { copies: 2 });
    for reader in nodes {
        assert_eq!(mesh.attributes(reader), single_attribute("k", "2"));
    }
}

#[test]
fn a_write_waiting_for_a_replica_is_acknowledged_when_the_factor_is_lowered() {
    let mut mesh = Mesh::new();
    let nodes = mesh.roles();
    let [owner, follower, third] = nodes;
    mesh.set_replication_factor(3, &nodes);
    mesh.run(1_000);
    // The node fails, and the others haven't detected it yet.
    mesh.machines.remove(&third);
    let (key, value) = ("k".into(), Bytes::from_static(b"1"));
    let number = mesh.start_request(
        follower,
        alice(),
        RequestKind::Operation(OperationBody::User(UserChange::Set { key, value })),
    );
    mesh.run(1_000);
    assert_eq!(mesh.replies.get(&number), None);
    mesh.copies = 2;
    mesh.set_view_on(&[owner, follower], &nodes, &[]);
    mesh.run(100);
    assert_eq!(mesh.replies.get(&number), Some(&Reply::Changed { copies: 2 }));
}

#[test]
fn the_reused_report_of_a_node_with_many_slots_is_current_after_a_scan() {
    let mut mesh = Mesh::with_settings(Settings { slots: 1024, ..SETTINGS }, OPTIONS);
    let [node, second, third] = mesh.roles();
    mesh.kill(second);
    mesh.kill(third);
    let publish = |mesh: &mut Mesh, users: std::ops::Range<u32>| {
        for user in users {
            let inbox = Channel::inbox(&user.to_string()).expect("a valid name");
            mesh.start_request(node, inbox, publication("m"));
        }
    };
    publish(&mut mesh, 0..1_500);
    mesh.run(1_000);
    let previous = mesh.machines[&node].status();
    let counted = |mesh: &Mesh| mesh.report(node).under_replicated;
    let updated =
        |mesh: &Mesh| mesh.machines[&node].update_status(&previous).replication.under_replicated;

    publish(&mut mesh, 1_500..1_700);
    assert!(counted(&mesh) > previous.replication.under_replicated);
    assert_eq!(
        updated(&mesh),
        previous.replication.under_replicated,
        "no slot is visited for the report"
    );
    mesh.run(1_000);
    assert_eq!(updated(&mesh), counted(&mesh));
}
