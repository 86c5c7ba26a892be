//! Clusters with and without disks take turns at one owner record.
use super::*;

fn id(number: u64) -> ClusterId {
    ClusterId::new(0, number)
}

struct Cluster {
    identity: ClusterIdentity,
    ownership: Ownership,
}

impl Cluster {
    fn start(number: u64, name: &str, is_durable: bool) -> Self {
        let identity =
            ClusterIdentity { id: id(number), former_id: None, name: name.to_owned(), is_durable };
        Self { identity, ownership: Ownership::default() }
    }

    /// Whether it may read the table at this time.
    fn reads(&mut self, record: &mut Option<OwnerRecord>, now: i64) -> bool {
        self.ownership.observe(&self.identity);
        let decision = self.ownership.decide(&self.identity, record.as_ref(), now);
        if let Decision::Write(written) = &decision {
            *record = OwnerRecord::parse(written.to_string().as_bytes());
            assert_eq!(record.as_ref(), Some(written));
        }
        decision != Decision::Yield
    }
}

#[test]
fn a_cluster_with_disks_keeps_the_table_however_long_it_is_down() {
    let mut record = None;
    assert!(Cluster::start(1, "shop", true).reads(&mut record, 0));
    assert!(!Cluster::start(2, "shop", true).reads(&mut record, 1_000_000));
    assert!(Cluster::start(1, "shop", true).reads(&mut record, 1_000_000));
}

#[test]
fn a_cluster_without_disks_gets_the_table_back_after_a_restart() {
    let mut record = None;
    let (mut production, mut staging) =
        (Cluster::start(1, "shop", false), Cluster::start(2, "shop", false));
    for now in 0..=RENEWAL_SECONDS {
        assert!(production.reads(&mut record, now) && !staging.reads(&mut record, now));
    }

    let expiry = RENEWAL_SECONDS + TTL_SECONDS;
    let mut restarted = Cluster::start(3, "shop", false);
    assert!(!restarted.reads(&mut record, expiry - 1));
    assert!(!staging.reads(&mut record, expiry), "it has seen the owner run");
    assert!(!Cluster::start(4, "blog", false).reads(&mut record, expiry));
    assert!(restarted.reads(&mut record, expiry));
}

#[test]
fn the_record_follows_a_cluster_whose_id_changes() {
    let (mut record, mut cluster) = (None, Cluster::start(9, "shop", true));
    assert!(cluster.reads(&mut record, 0));
    cluster.identity.id = id(5);
    assert!(cluster.reads(&mut record, 1));

    let mut grown = Cluster::start(7, "shop", true);
    grown.identity.former_id = Some(id(5));
    assert!(grown.reads(&mut record, 2));
    assert_eq!(record.map(|it| it.id), Some(id(7)));
}

#[test]
fn an_operator_moves_the_table_by_overwriting_the_id() {
    let mut record = None;
    let (mut old, mut new) = (Cluster::start(1, "old", false), Cluster::start(2, "new", true));
    assert!(old.reads(&mut record, 0) && !new.reads(&mut record, 0));

    record.as_mut().expect("the table has an owner").id = id(2);
    assert!(!old.reads(&mut record, 1) && new.reads(&mut record, 1));
    assert_eq!(record, Some(OwnerRecord { id: id(2), expires_at: None, name: "new".to_owned() }));
}

#[test]
fn other_large_objects_are_no_records() {
    for bytes in [&b""[..], b"\x89PNG", b"1 other never shop\n", b"1 orbweb-outbox soon shop\n"] {
        assert_eq!(OwnerRecord::parse(bytes), None, "{bytes:?}");
    }
    let overwritten = OwnerRecord::parse(b"1f orbweb-outbox never a\nlonger name\n");
    assert_eq!(
        overwritten,
        Some(OwnerRecord { id: id(31), expires_at: None, name: "a".to_owned() })
    );
}
