//! Which nodes a dialler links with, and which of two nodes with one disk is the copy.
use super::*;

const ME: Incarnation = Incarnation(100);

fn node(name: &str, incarnation: u128) -> NodeId {
    NodeId { name: name.parse().unwrap(), incarnation: Incarnation(incarnation) }
}

fn host(number: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, number], 7400))
}

fn member(name: &str, number: u8) -> MemberAddress {
    MemberAddress { name: name.parse().unwrap(), address: host(number) }
}

/// No node of these tests has founded the cluster.
fn of_cluster(founded: Option<u64>) -> Provenance {
    let identity =
        Identity { cluster: founded.map(|at| ClusterId::new(at, 0)), disk: Some(DiskId(1)) };
    Provenance { identity, ..Provenance::default() }
}

fn founded_by(node: Incarnation) -> Provenance {
    let identity = Identity { cluster: Some(ClusterId::new(9, node.0 as u64)), disk: None };
    Provenance { identity, ..Provenance::default() }
}

/// A node whose seeds are the hosts 1 to 3.
struct Dialler {
    own: Provenance,
    admission: Admission,
    history: AddressHistory,
    now_ms: u64,
    /// Whether the nodes that answer have had it as a member.
    is_remembered: bool,
}

impl Dialler {
    fn new(own: Provenance, lost: &[MemberAddress]) -> Self {
        let admission = Admission {
            cluster: own.identity.cluster,
            seeds: [1, 2, 3].map(host).into(),
            lost: lost.into(),
            addresses: lost.into(),
            ..Admission::default()
        };
        let mut history = AddressHistory::default();
        history.record_own(&admission, 0);
        Self { own, admission, history, now_ms: 0, is_remembered: false }
    }

    /// Reads the hello of a node that reports these addresses.
    fn hear(&mut self, from: &MemberAddress, theirs: Provenance, reported: &[MemberAddress]) {
        let hello = Hello {
            version_min: 1,
            version_max: 1,
            node: NodeId { name: from.name.clone(), incarnation: Incarnation(1) },
            cluster: String::new(),
            slots: 16,
            copies: 2,
            advertise: from.address,
            url: None,
            age_ms: 0,
            links: 0,
            proofs: Vec::new(),
            provenance: Some(theirs),
            addresses: reported.into(),
        };
        self.history.record_hello(&hello, &self.admission.seeds, self.now_ms);
    }

    /// Whether it links with a node, which has the incarnation 1.
    fn admits(&mut self, name: &str, number: u8, theirs: Provenance) -> bool {
        self.hear(&member(name, number), theirs, &[]);
        let answer = Answer {
            me: ME,
            own: self.own,
            address: host(number),
            peer: &node(name, 1),
            theirs,
            remembers_me: self.is_remembered,
            now_ms: self.now_ms,
        };
        self.admission.admit(&answer, &mut self.history)
    }
}

#[test]
fn a_remembered_address_leads_only_to_the_same_cluster() {
    let [ours, other, none] = [Some(1), Some(2), None].map(of_cluster);
    let mut dialler = Dialler::new(ours, &[member("b", 9)]);
    assert!(dialler.admits("x", 9, ours));
    assert!(!dialler.admits("b", 9, other) && !dialler.admits("b", 9, none));
    assert!(!dialler.admits("b", 9, founded_by(Incarnation(1))));

    let restarted = Provenance { is_unattached: true, ..other };
    assert!(dialler.admits("b", 9, restarted) && !dialler.admits("x", 9, restarted));

    dialler.admission.members.push(Incarnation(1));
    assert!(dialler.admits("x", 9, other), "a member may not have adopted the identity yet");

    let mut upgraded = Dialler::new(none, &[member("b", 9)]);
    assert!(upgraded.admits("b", 9, ours), "a node with a disk of 0.5 finds its peers");
}

#[test]
fn a_seed_asks_for_a_merge_only_if_no_member_has_had_it() {
    let [ours, other, none] = [Some(1), Some(2), None].map(of_cluster);
    let dialler = || Dialler::new(ours, &[member("b", 1)]);
    assert!(dialler().admits("x", 2, other) && dialler().admits("x", 2, none));

    for theirs in [other, none, founded_by(Incarnation(1))] {
        assert!(!dialler().admits("x", 1, theirs));
    }
    assert!(!dialler().admits("b", 1, other), "names are copied, too");
}

#[test]
fn seeds_that_have_restarted_empty_and_founded_a_cluster_are_taken_back() {
    let mut dialler = Dialler::new(of_cluster(Some(1)), &[member("b", 1), member("c", 2)]);
    assert!(dialler.admits("b", 1, founded_by(Incarnation(1))));
    assert!(dialler.admits("b", 2, founded_by(Incarnation(1))), "containers swap addresses");

    let mut founder = Dialler::new(founded_by(ME), &[member("b", 1)]);
    let dialled_before = Provenance { has_reused_address: true, ..founded_by(Incarnation(1)) };
    assert!(founder.admits("b", 1, dialled_before));
}

#[test]
fn a_member_that_has_missed_a_merge_is_taken_back() {
    let [merged, earlier] = [Some(1), Some(2)].map(of_cluster);
    let mut dialler = Dialler::new(earlier, &[member("b", 1)]);
    dialler.own = merged;
    dialler.admission.cluster = merged.identity.cluster;
    dialler.history.record_own(&dialler.admission, 0);
    assert!(dialler.admits("b", 1, earlier));
}

#[test]
fn a_member_whose_disk_has_an_earlier_identity_is_taken_back_if_it_remembers_this_node() {
    let [ours, earlier] = [Some(1), Some(2)].map(of_cluster);
    for host in [1, 9] {
        let mut dialler = Dialler::new(ours, &[member("b", host)]);
        assert!(!dialler.admits("b", host, earlier));

        dialler.is_remembered = true;
        assert!(!dialler.admits("x", host, earlier));
        assert!(dialler.admits("b", host, earlier));
    }
}

#[test]
fn a_new_node_joins_the_cluster_that_its_seeds_have_belonged_to() {
    let [ours, other, none] = [Some(1), Some(2), None].map(of_cluster);
    let mut dialler = Dialler::new(none, &[]);
    dialler.hear(&member("c", 2), ours, &[member("b", 1)]);
    assert!(!dialler.admits("x", 1, other));

    assert!(dialler.admits("c", 2, ours));
    dialler.own = ours;
    dialler.now_ms += 60_000;
    assert!(!dialler.admits("x", 1, other));

    let cluster = ours.identity.cluster.unwrap();
    let reported = dialler.history.to_report(cluster, &dialler.admission);
    assert_eq!(reported, [member("b", 1), member("c", 2)], "the next new node learns it, too");
}

#[test]
fn a_node_knows_for_a_minute_that_another_cluster_has_had_its_address() {
    let [ours, other] = [Some(1), Some(2)].map(of_cluster);
    let mut node = Dialler::new(ours, &[]);
    node.hear(&member("c", 2), ours, &[member("x", 1), member("y", 3)]);
    node.hear(&member("d", 4), other, &[member("b", 1)]);

    let cluster = ours.identity.cluster.unwrap();
    assert!(node.history.is_reused(cluster, host(1), 59_000));
    assert!(!node.history.is_reused(cluster, host(1), 60_000));
    assert!(!node.history.is_reused(cluster, host(3), 0));
}

#[test]
fn a_new_node_waits_for_its_other_seeds_if_one_has_a_reused_address() {
    let reused = Provenance { has_reused_address: true, ..of_cluster(Some(2)) };
    for own in [of_cluster(None), founded_by(ME)] {
        let mut dialler = Dialler::new(own, &[]);
        dialler.now_ms = 59_000;
        assert!(!dialler.admits("x", 1, reused));
        dialler.now_ms = 60_000;
        assert!(dialler.admits("x", 1, reused), "the other seeds are gone");

        let mut meant = Dialler::new(own, &[]);
        meant.hear(&member("x", 1), reused, &[member("y", 2), member("z", 3)]);
        assert!(meant.admits("x", 1, reused), "all its seeds belong to that cluster");
    }
}

#[test]
fn a_new_node_waits_for_no_cluster_that_has_gone() {
    let [gone, restarted, none] = [Some(1), Some(2), None].map(of_cluster);
    let mut dialler = Dialler::new(none, &[]);
    assert!(dialler.admits("b", 1, gone));

    dialler.now_ms += 5_000;
    assert!(dialler.admits("x", 1, restarted));
}

#[test]
fn a_node_that_a_reused_seed_has_misled_merges_no_clusters() {
    let [meant, found, none] = [Some(1), Some(2), None].map(of_cluster);
    let admits_both = |own, first: Provenance, name_there| {
        let mut dialler = Dialler::new(own, &[]);
        assert!(dialler.admits(name_there, 1, first));
        dialler.hear(&member("c", 2), meant, &[member("b", 1)]);
        dialler.admits("c", 2, meant)
    };

    assert!(!admits_both(found, found, "x"));
    assert!(!admits_both(none, found, "x"), "the first link isn't up yet");
    assert!(admits_both(found, found, "b"), "that member has restarted");
    assert!(admits_both(founded_by(ME), founded_by(ME), "x"), "no seed has led it anywhere");
}

#[test]
fn of_two_nodes_with_one_disk_the_renamed_or_younger_one_is_the_copy() {
    let provenance = of_cluster(Some(1));
    let original = DiskUser { node: &node("a", 1), provenance, age_ms: 5_000 };
    let younger = DiskUser { node: &node("x", 2), provenance, age_ms: 10 };
    let renamed = DiskUser {
        provenance: Provenance { is_renamed: true, ..provenance },
        age_ms: 9_000,
        ..younger
    };
    for copy in [younger, renamed] {
        assert!(copy.is_copy_of(&original) && !original.is_copy_of(&copy));
    }
    assert!(
        !DiskUser { node: &node("a", 2), ..younger }.is_copy_of(&original),
        "that is a restart"
    );
}
