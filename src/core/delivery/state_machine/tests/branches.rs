//! Branches of a stream that diverged and are merged again: which publications requesters deliver, and which positions
//! they report to their clients.
use super::*;

#[test]
fn publications_delivered_before_a_partition_are_not_redelivered_after_the_merge() {
    for sees_new_owner in [true, false] {
        let mut mesh = Mesh::with_copies(1);
        let [owner, follower, requester] = mesh.roles();
        mesh.connect(requester, 1);
        for data in ["1", "2", "3"] {
            mesh.publish(owner, data);
        }
        // The next owner doesn't know these publications, and restarts the stream. The requester either queries it for
        // missed publications, or doesn't reach it before the first owner returns.
        let mut offline = vec![owner];
        offline.extend((!sees_new_owner).then_some(requester));
        let machines =
            offline.iter().map(|node| (*node, mesh.machines.remove(node).expect("a node")));
        let machines: Vec<_> = machines.collect();
        let remaining: Vec<Incarnation> = mesh.machines.keys().copied().collect();
        mesh.set_view(&remaining);
        mesh.run(1_000);
        mesh.publish(follower, "4");
        mesh.machines.extend(machines);
        mesh.set_view(&[owner, follower, requester]);
        mesh.run(2_000);
        let take_delivered = |mesh: &mut Mesh| {
            let take_delivered = std::mem::take(&mut mesh.delivered).into_iter();
            take_delivered.map(|(_, _, text)| text).collect::<Vec<_>>()
        };
        assert_eq!(take_delivered(&mut mesh), ["1", "2", "3", "4"], "{sees_new_owner}");
        assert_eq!(mesh.history_len(owner), Ok(4));
        let advanced = std::mem::take(&mut mesh.advanced_positions);
        assert!(matches!(advanced[..], [Position { offset: 4, .. }]), "{advanced:?}");
        let new_epochs = std::mem::take(&mut mesh.new_epochs);
        assert_eq!(new_epochs, 1, "one switch to the other side's branch");
        mesh.publish(owner, "5");
        assert_eq!(
            (take_delivered(&mut mesh), mesh.new_epochs),
            (vec!["5".to_owned()], 1),
            "one switch back"
        );
        mesh.publish(owner, "6");
        assert_eq!((take_delivered(&mut mesh), mesh.new_epochs), (vec!["6".to_owned()], 1));
    }
}
