//! The server API removes the history of a channel.
use super::*;

fn recover(mesh: &mut Mesh, node: Incarnation, client: u128, from: Position) -> (bool, usize) {
    let (client, recover) = (ClientId(client), Recover::From(from));
    match mesh.request(node, RequestKind::Subscribe { client, info: None, recover }) {
        Reply::Subscribed(Subscribed { recovered, publications, .. }) => {
            (recovered, publications.len())
        }
        other => panic!("not subscribed: {other:?}"),
    }
}

pub(super) fn remove(mesh: &mut Mesh, node: Incarnation) -> Reply {
    mesh.request(node, RequestKind::Operation(OperationBody::RemoveHistory))
}

fn published_position(reply: Reply) -> Position {
    match reply {
        Reply::Published { position: Some(position), .. } => position,
        other => panic!("not published: {other:?}"),
    }
}

#[test]
fn a_removed_history_is_gone_and_its_position_stays() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    let first = published_position(mesh.request(third, publication("a")));
    let last = published_position(mesh.request(third, publication("b")));
    assert_eq!(remove(&mut mesh, third), Reply::Changed { copies: 2 });
    assert_eq!(mesh.history_len(third), Ok(0));
    assert_eq!(recover(&mut mesh, third, 1, last), (true, 0), "it has missed nothing");
    assert_eq!(recover(&mut mesh, third, 2, first), (false, 0));
    let next = published_position(mesh.request(third, publication("c")));
    assert_eq!(next, Position { offset: last.offset + 1, ..last });
    mesh.kill(owner);
    assert_eq!(mesh.history_len(follower), Ok(1), "the next owner has only the later publication");
}

#[test]
fn a_node_that_was_offline_does_not_resurrect_a_removed_history() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    mesh.publish(third, "a");
    mesh.set_view(&[owner, third]);
    mesh.run(500);
    mesh.publish(third, "b");
    assert_eq!(remove(&mut mesh, third), Reply::Changed { copies: 2 });
    mesh.set_view(&[owner, follower, third]);
    mesh.run(6_000);
    // The follower has a replica from before the removal, and the same last position as the others.
    mesh.kill(owner);
    assert_eq!(mesh.history_len(third), Ok(0));
}

#[test]
fn a_removed_publication_whose_response_is_lost_is_reported_as_published() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    let idempotent = || {
        RequestKind::Operation(OperationBody::Publish {
            message: Arc::default(),
            key: Some("k".into()),
        })
    };
    mesh.request(follower, idempotent());
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Result { .. });
    let first = mesh.start_request(requester, alice(), publication("a"));
    // This duplicate has its own sequence number, and only the owner knows its outcome.
    mesh.start_request(requester, alice(), idempotent());
    mesh.start_request(requester, alice(), publication("b"));
    assert_eq!(remove(&mut mesh, owner), Reply::Changed { copies: 2 });
    mesh.kill(owner);
    mesh.drop_if = |_| false;
    mesh.run(1_000);
    let published = Reply::Published { position: None, copies: 2 };
    assert_eq!(mesh.replies.get(&first), Some(&published));
}

#[test]
fn a_removal_covers_a_publication_that_only_the_follower_has_acknowledged() {
    let mut mesh = Mesh::new();
    let [_, follower, third] = mesh.roles();
    mesh.publish(follower, "a");
    // The follower replies to its own client before the owner knows that two nodes store the publication.
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicated { .. });
    mesh.publish(follower, "b");
    let removal =
        mesh.start_request(third, alice(), RequestKind::Operation(OperationBody::RemoveHistory));
    mesh.drop_if = |_| false;
    mesh.run(2_000);
    assert_eq!(mesh.replies.get(&removal), Some(&Reply::Changed { copies: 2 }));
    assert_eq!(mesh.history_len(third), Ok(0));
}
