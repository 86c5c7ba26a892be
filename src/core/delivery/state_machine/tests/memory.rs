//! Nodes whose memory is nearly full refuse new data that they would have to store, and lose no existing data.
use super::*;
use orbweb_protocol::headroom::Headroom;
use orbweb_protocol::ids::Slot;

/// The memory limit for all streams and records of a node, in bytes.
const MEMORY_LIMIT: u64 = 600_000;

fn channel(number: usize) -> Channel {
    Channel::parse(&format!("c{number}")).expect("a valid name")
}

fn large_publication() -> RequestKind {
    let message = Arc::new(Message { data: vec![b'x'; 10_000].into(), ..Message::default() });
    RequestKind::Operation(OperationBody::Publish { message, key: None })
}

impl Mesh {
    /// Three nodes with little memory. Fills channels until a publication is refused, and returns how many were filled.
    fn full() -> (Self, usize) {
        let mut mesh = Self::new();
        for machine in mesh.machines.values_mut() {
            machine.set_memory_limit(MEMORY_LIMIT);
        }
        let accepted = (0..1_000).take_while(|number| mesh.fill(*number).is_ok()).count();
        assert!((30..100).contains(&accepted), "{accepted} of 10 kB, each on two of three nodes");
        (mesh, accepted)
    }

    /// Notifies each node of the nodes that have little headroom.
    fn gossip(&mut self) {
        let headrooms =
            self.machines.iter().map(|(node, machine)| (*node, machine.usage().headroom));
        let headrooms: BTreeMap<_, _> =
            headrooms.filter(|(_, headroom)| *headroom != Headroom::Enough).collect();
        for node in self.machines.keys().copied().collect::<Vec<_>>() {
            self.inject(node, Event::Headroom(headrooms.clone()));
        }
    }

    /// Publishes 10 kB to the channel with this number.
    fn fill(&mut self, number: usize) -> Result<(), ErrorCode> {
        self.gossip();
        match self.request_on(Incarnation(1), channel(number), large_publication()) {
            Reply::Published { copies: 2, .. } => Ok(()),
            Reply::Failed(code) => Err(code),
            other => panic!("neither published nor refused: {other:?}"),
        }
    }

    fn history_len_of(&mut self, node: Incarnation, number: usize) -> usize {
        let history = HistoryQuery { limit: 10, since: None, reverse: false, bytes: u32::MAX };
        match into_response(self.request_on(
            node,
            channel(number),
            RequestKind::Read(Query::History(history)),
        )) {
            Ok(Response::History { publications, .. }) => publications.len(),
            other => panic!("no history: {other:?}"),
        }
    }
}

#[test]
fn full_nodes_refuse_new_data_and_keep_accepted_data() {
    let (mut mesh, accepted) = Mesh::full();
    assert!(mesh.machines.values().any(|machine| machine.usage().headroom != Headroom::Enough));
    let refused: u64 =
        mesh.machines.values().map(|machine| machine.status().counters.refused_for_memory).sum();
    assert_eq!(refused, 1, "it is refused once and counted once");
    // The other nodes may have headroom for some more.
    let later = (accepted + 1..accepted + 100).filter(|number| mesh.fill(*number).is_ok());
    let accepted: Vec<usize> = (0..accepted).chain(later.collect::<Vec<_>>()).collect();
    let slots = (0..SLOTS).map(Slot);
    for machine in mesh.machines.values() {
        let all_data = slots.clone().filter_map(|slot| machine.ownership().slot_data(slot));
        assert!(all_data.clone().all(|slot_data| slot_data.is_size_consistent()));
        let stored: usize = all_data.map(|slot_data| slot_data.bytes()).sum();
        assert!(
            stored < MEMORY_LIMIT as usize * 3 / 4,
            "{stored} bytes: headroom must remain for the replicas of a dead node"
        );
    }
    // If one node dies, the others store all the data.
    mesh.kill(Incarnation(3));
    mesh.run(3_000);
    for number in accepted {
        assert_eq!(mesh.history_len_of(Incarnation(2), number), 1, "{number}");
    }
    for machine in mesh.machines.values() {
        assert!(machine.usage().stored_bytes < MEMORY_LIMIT * 18 / 16, "{:?}", machine.usage());
    }
}

#[test]
fn reads_and_deletes_work_on_full_nodes() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    mesh.set_attribute(requester, "k", "1");
    for machine in mesh.machines.values_mut() {
        machine.set_memory_limit(200);
    }
    mesh.run(200);
    assert_eq!(mesh.set_attribute(requester, "other", "1"), Reply::Failed(ErrorCode::NoMemory));
    assert_eq!(mesh.attributes(owner), single_attribute("k", "1"));
    let delete =
        RequestKind::Operation(OperationBody::User(UserChange::Delete { key: "k".into() }));
    assert_eq!(mesh.request(requester, delete), Reply::Changed { copies: 2 });
    assert_eq!(mesh.attributes(owner), []);
    let subscribe =
        RequestKind::Subscribe { client: ClientId(1), info: None, recover: Recover::No };
    let reply = mesh.request_on(requester, channel(1), subscribe);
    assert_eq!(reply, Reply::Failed(ErrorCode::NoMemory), "it would create a stream");
    for machine in mesh.machines.values_mut() {
        machine.set_memory_limit(MEMORY_LIMIT);
    }
    mesh.run(200);
    assert!(matches!(mesh.set_attribute(requester, "other", "1"), Reply::Changed { .. }));
}

#[test]
fn presence_counts_toward_the_memory_limit() {
    let mut mesh = Mesh::new();
    let [_, _, requester] = mesh.roles();
    let join = |client: u128| {
        let conn_info = vec![b' '; 10_000].into();
        let (user, client) = ("u".into(), ClientId(client));
        let info = ClientInfo { user, client, conn_info, chan_info: Default::default() };
        RequestKind::Subscribe { client, info: Some(info), recover: Recover::No }
    };
    assert!(matches!(mesh.request_on(requester, channel(1), join(1)), Reply::Subscribed(_)));
    mesh.run(1_000);
    assert!(mesh.machines.values().any(|machine| machine.usage().stored_bytes > 10_000));
    for machine in mesh.machines.values_mut() {
        machine.set_memory_limit(5_000);
    }
    mesh.run(1_000);
    assert_eq!(mesh.request_on(requester, channel(1), join(2)), Reply::Failed(ErrorCode::NoMemory));
}

#[test]
fn nodes_accept_writes_again_once_enough_data_has_expired() {
    let (mut mesh, accepted) = Mesh::full();
    assert_eq!(mesh.fill(accepted), Err(ErrorCode::NoMemory));
    mesh.idle(OPTIONS.history_ttl_ms + 2_000);
    assert_eq!(mesh.fill(accepted), Ok(()));
}

#[test]
fn an_owner_refuses_data_that_a_full_follower_would_have_to_store() {
    let mut mesh = Mesh::new();
    let [owner, follower, other] = mesh.roles();
    mesh.inject(owner, Event::Headroom([(other, Headroom::Exhausted)].into()));
    mesh.publish(other, "1");
    mesh.inject(owner, Event::Headroom([(follower, Headroom::Low)].into()));
    let reply = mesh.request(other, publication("2"));
    assert_eq!(reply, Reply::Failed(ErrorCode::NoMemory));
    assert!(
        matches!(mesh.set_attribute(other, "k", "1"), Reply::Changed { .. }),
        "small writes still fit"
    );
    mesh.inject(owner, Event::Headroom(BTreeMap::new()));
    mesh.publish(other, "3");
    assert_eq!(mesh.history_len(owner), Ok(2));
}

#[test]
fn a_refused_publication_is_not_accepted_by_a_later_owner() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    mesh.inject(owner, Event::Headroom([(follower, Headroom::Exhausted)].into()));
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Result { .. });
    let refused = mesh.start_request(requester, alice(), publication("1"));
    mesh.run(100);
    mesh.inject(owner, Event::Headroom(BTreeMap::new()));
    mesh.drop_if = |_| false;
    // The requester retries because the response was lost. The publication stays refused, although there is headroom
    // again.
    mesh.run(1_000);
    assert_eq!(mesh.replies.get(&refused), Some(&Reply::Failed(ErrorCode::NoMemory)));
    mesh.publish(requester, "2");
    mesh.kill(owner);
    mesh.publish(requester, "3");
    assert_eq!(mesh.history_len(follower), Ok(2));
}

#[test]
fn a_duplicate_key_returns_the_first_position_as_long_as_the_key_is_known() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    let message = Arc::new(Message { data: "1".into(), ..Message::default() });
    let idempotent =
        RequestKind::Operation(OperationBody::Publish { message, key: Some("k".into()) });
    let position = |reply: Reply| match reply {
        Reply::Published { position: Some(position), .. } => position,
        other => panic!("no position: {other:?}"),
    };
    mesh.publish(requester, "0");
    let first = position(mesh.request(requester, idempotent.clone()));
    assert_eq!(first.offset, 2);
    for _ in 0..2 * OPTIONS.history_size {
        mesh.publish(requester, "later");
    }
    assert_eq!(position(mesh.request(requester, idempotent.clone())), first);
    assert_eq!(position(mesh.request(owner, idempotent.clone())), first, "on any requester");
    mesh.kill(owner);
    // The owner returns the position once another node has a replica again.
    mesh.run(500);
    assert_eq!(
        position(mesh.request(requester, idempotent.clone())),
        first,
        "the follower knows it"
    );
    // Nodes that join later get the key with a snapshot.
    let newcomers = [9, 10].map(Incarnation);
    mesh.machines
        .extend(newcomers.map(|node| (node, StateMachine::new(node, SETTINGS, node.0 as u64))));
    let nodes: Vec<Incarnation> = mesh.machines.keys().copied().collect();
    mesh.set_view(&nodes);
    for original in [follower, requester] {
        mesh.run(3_000);
        mesh.kill(original);
    }
    mesh.run(3_000);
    assert_eq!(position(mesh.request(newcomers[0], idempotent)), first);
}

#[test]
fn a_follower_that_never_learns_of_a_commit_frees_the_payload_when_it_expires() {
    let mut mesh = Mesh::with_copies(3);
    let [owner, ..] = mesh.roles();
    mesh.drop_if =
        |frame| matches!(frame, PeerFrame::Replicate { tails } if tails[0].changes.is_empty());
    let message = Arc::new(Message { data: "1".into(), ..Message::default() });
    let payload = Arc::downgrade(&message);
    let reply =
        mesh.request(owner, RequestKind::Operation(OperationBody::Publish { message, key: None }));
    assert!(matches!(reply, Reply::Published { .. }), "{reply:?}");
    assert!(payload.strong_count() > 0);
    mesh.idle(OPTIONS.history_ttl_ms + 10_000);
    assert_eq!(payload.strong_count(), 0);
}

#[test]
fn messages_for_offline_users_leave_memory_for_other_data() {
    let mut mesh = Mesh::new();
    let [_, _, requester] = mesh.roles();
    for machine in mesh.machines.values_mut() {
        machine.set_memory_limit(MEMORY_LIMIT);
    }
    for number in 0..150 {
        let inbox = Channel::inbox(&format!("u{number}")).expect("a valid name");
        mesh.gossip();
        mesh.request_on(requester, inbox, large_publication());
    }
    assert_eq!(mesh.request(requester, large_publication()), Reply::Failed(ErrorCode::NoMemory));
    assert!(mesh.machines.values().all(|machine| machine.usage().headroom == Headroom::Enough));

    let login = RequestKind::Subscribe { client: ClientId(1), info: None, recover: Recover::No };
    assert!(matches!(mesh.request(requester, login), Reply::Subscribed(_)));
    assert!(matches!(mesh.request(requester, large_publication()), Reply::Published { .. }));
}
