//! Nothing is sent again while it is in transit, and whatever is lost is sent again.
use super::slow_links::{SlowLinks, large_publication};
use super::*;
use orbweb_protocol::value::{KeySpace, Ttl, ValueEdit, ValueQuery, ValueRequest, ValueStep};

const SIZE: usize = 1 << 20;

/// Links that carry [`SIZE`] bytes in about `ms`.
fn links(mesh: Mesh, ms: usize) -> SlowLinks {
    SlowLinks::new(mesh, SIZE / ms, 10)
}

/// Waits until the links are quiet, and returns how often they have carried [`SIZE`] bytes since the last call.
fn take_crossings(links: &mut SlowLinks) -> usize {
    links.run(20_000);
    std::mem::take(&mut links.sent_bytes) / SIZE
}

/// A key in alice's slot.
fn key() -> ValueKey {
    let keys = (0_u32..).flat_map(|n| ValueKey::new(KeySpace::Database(0), &n.to_le_bytes()));
    keys.into_iter().find(|key| key.slot(SLOTS) == alice().slot(SLOTS)).expect("a key")
}

pub(super) fn set_large_value() -> RequestKind {
    let step = ValueStep::new(key(), ValueEdit::Set(vec![b' '; SIZE].into(), Ttl::Infinite));
    RequestKind::Operation(OperationBody::Values(ValueRequest::Run(step.into()).into()))
}

#[test]
fn a_large_write_crosses_each_link_once() {
    for write in [set_large_value(), large_publication(SIZE)] {
        let mut links = links(Mesh::new(), 1_500);
        // A large slot would also get a spare replica.
        let settings = ValueSettings { large_slot_bytes: Some(2 * SIZE), ..Default::default() };
        for machine in links.mesh.machines.values_mut() {
            machine.set_value_settings(settings.clone());
        }
        let [.., requester] = links.mesh.roles();
        let reply = links.request(requester, alice(), write);
        assert!(matches!(reply, Reply::Values(_) | Reply::Published { .. }), "{reply:?}");
        assert_eq!(take_crossings(&mut links), 2, "to the owner, and to its follower");
    }
}

#[test]
fn a_large_response_crosses_its_link_once() {
    let history = HistoryQuery { limit: 10, since: None, reverse: false, bytes: u32::MAX };
    let reads = [Query::Values(ValueQuery::Read(key())), Query::History(history)];
    for (write, read) in [set_large_value(), large_publication(SIZE)].into_iter().zip(reads) {
        let mut mesh = Mesh::new();
        let [.., requester] = mesh.roles();
        mesh.request(requester, write);
        let mut links = links(mesh, 3_000);
        let reply = links.request(requester, alice(), RequestKind::Read(read));
        assert!(matches!(reply, Reply::Value(_) | Reply::Read(_)), "{reply:?}");
        assert_eq!(take_crossings(&mut links), 1);
    }
}

#[test]
fn a_snapshot_part_that_takes_longer_than_any_timeout_is_sent_once() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    mesh.request(owner, large_publication(SIZE));
    mesh.machines.remove(&follower);
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Follow { .. });
    mesh.set_view(&[owner, third]);
    mesh.drop_if = |_| false;
    let mut links = links(mesh, 16_000);
    assert_eq!(take_crossings(&mut links), 1);
    assert_eq!(links.mesh.machines[&owner].status().replication.under_replicated, 0);
}

#[test]
fn reads_are_served_if_a_round_trip_takes_longer_than_a_lease() {
    let mut mesh = Mesh::new();
    let [owner, ..] = mesh.roles();
    mesh.request(owner, set_large_value());
    let mut links = SlowLinks::new(mesh, SIZE, 300);
    for read in [Query::Values(ValueQuery::Read(key())), Query::Presence] {
        links.run(1_000);
        let reply = links.request(owner, alice(), RequestKind::Read(read));
        assert!(matches!(reply, Reply::Value(_) | Reply::Read(_)), "{reply:?}");
    }
}

#[test]
fn a_lost_request_or_response_is_sent_again() {
    let losses: [fn(&PeerFrame) -> bool; 4] = [
        |frame| matches!(frame, PeerFrame::Operation(_) | PeerFrame::Query { .. }),
        |frame| matches!(frame, PeerFrame::Result { .. } | PeerFrame::Response { .. }),
        |frame| matches!(frame, PeerFrame::Replicate { .. }),
        |frame| matches!(frame, PeerFrame::Replicated { .. }),
    ];
    for loss in losses {
        let mut mesh = Mesh::new();
        let [.., requester] = mesh.roles();
        mesh.drop_if = loss;
        let requests = [publication("1"), RequestKind::Read(Query::Presence)];
        let numbers = requests.map(|kind| mesh.start_request(requester, alice(), kind));
        mesh.drop_if = |_| false;
        mesh.run(2_500);
        let replies = numbers.map(|number| mesh.replies.remove(&number));
        assert!(
            matches!(replies, [Some(Reply::Published { .. }), Some(Reply::Read(_))]),
            "{replies:?}"
        );
    }
}
