//! Checks that the cores hear of exactly the clients that are there, in any order of events.
use proptest::collection::vec;
use proptest::prelude::*;
use tokio::sync::mpsc::Receiver;

use super::*;
use crate::gatewayworker::keeping::ServingNode;
use crate::gatewayworker::request::ClientChange;
use crate::mailbox::ShardSender;
use crate::protocol::ids::Incarnation;
use crate::protocol::peer::{Body, Subscribed};
use crate::protocol::user::UserState;

const ADDRESS: &str = "10.0.0.1:1236";
const HERE: Incarnation = Incarnation(1);

struct Rig {
    bridge: Bridge,
    directory: Directory,
    core: Receiver<Event>,
    _mailbox: (ShardSender, ShardReceiver),
    /// The belief of the cores: the clients of each channel, with the user that others see.
    known: BTreeMap<(Channel, ClientId), Option<String>>,
}

fn rig(chat: Namespace) -> Rig {
    let (core, events) = CoreSender::channel();
    let (sender, mailbox) = ShardSender::channel();
    let namespaces = [("chat".to_owned(), chat)].into();
    let rooms = Rooms {
        namespace: "chat".to_owned(),
        channels: Channels { namespaces, ..Channels::default() },
        message_bytes_max: 1024,
    };
    let node = NodeId { name: "n1".parse().expect("a name"), incarnation: HERE };
    let wall = || std::time::Duration::from_millis(7);
    let way = Way { shard: ShardId(3), core, mailbox, node, wall, rooms };
    let (bridge, mailbox) =
        Bridge::new(way, ADDRESS.parse().expect("an address"), Turnstile::open());
    let mut directory = Directory::default();
    directory.watch();
    Rig { bridge, directory, core: events, _mailbox: (sender, mailbox), known: BTreeMap::new() }
}

impl Rig {
    fn change(&mut self, client: u32, change: ClientChange<'_>) {
        self.directory.change(client, change).expect("allowed");
        self.bridge.follow(&mut self.directory);
    }

    fn requests(&mut self) -> Vec<Request> {
        let events = std::iter::from_fn(|| self.core.try_recv().ok());
        let requests = events.map(|event| match event {
            Event::Request(request) => request,
            other => panic!("{other:?}"),
        });
        requests.collect()
    }

    /// Answers everything as the cores do. `refuse`: they have no time.
    fn answer(&mut self, refuse: bool) {
        for Request { id, channel, ask, .. } in self.requests() {
            match ask {
                Ask::Subscribe { client, info, .. } => {
                    let reply = match refuse {
                        true => Reply::Failed(ErrorCode::TooManyRequests),
                        false => Reply::Subscribed(Subscribed {
                            position: None,
                            recovered: false,
                            publications: vec![],
                            user: UserState::None,
                        }),
                    };
                    if !refuse {
                        let user = info.map(|info| info.user.to_string());
                        self.known.insert((channel, client), user);
                    }
                    assert_eq!(self.bridge.answered(id.number, &reply), None);
                }
                Ask::Unsubscribe { client } => _ = self.known.remove(&(channel, client)),
                other => panic!("{other:?}"),
            }
        }
    }
}

fn channel(name: &str) -> Channel {
    Channel::parse(name).expect("a channel")
}

#[test]
fn an_id_ends_with_the_one_that_php_knows() {
    let id = rig(Namespace::default()).bridge.id(0x2a).to_string().replace('-', "");
    assert!(id.ends_with("0a00000104d40000002a"), "{id}");
}

#[test]
fn names_that_no_channel_can_have_are_told() {
    let mut rig = rig(Namespace::default());
    let long = [b'x'; 300];
    assert_eq!(
        (rig.bridge.room(b"\xff"), rig.bridge.room(&long), inbox(&long)),
        (None, None, None)
    );
    rig.directory.add(1);
    rig.change(1, ClientChange::Join(&long));
    assert!(rig.requests().is_empty());
    assert_eq!(rig.bridge.publish_in(None, &Bytes::new()), Err(Unpublished::Name));
}

#[test]
fn a_publication_has_a_mark_and_the_options_of_its_channel() {
    let mut rig = rig(Namespace { presence: true, ..Namespace::default() });
    let room = rig.bridge.room(b"lobby");
    assert_eq!(room, Some(channel("chat:lobby")));
    rig.bridge.publish_in(room, &Bytes::from_static(b"1")).expect("published");
    let [request] = &rig.requests()[..] else { panic!("one publication") };
    assert!(request.options.presence);
    let Ask::Operation(Body::Publish { message, key: None }) = &request.ask else {
        panic!("{request:?}")
    };
    assert!(is_known(message) && *message.data == *b"1" && message.time_ms == 7);
    let failed = Reply::Failed(ErrorCode::Internal);
    assert_eq!(rig.bridge.answered(request.id.number, &failed), Some(ErrorCode::Internal));
}

#[test]
fn other_settings_apply_to_what_comes_next() {
    let mut rig = rig(Namespace::default());
    let room = rig.bridge.room(b"lobby");
    let mut rooms = rig.bridge.rooms.clone();
    let chat = Namespace { join_leave: true, ..Namespace::default() };
    rooms.channels.namespaces.insert("chat".to_owned(), chat);
    rig.bridge.set_rooms(rooms.clone());
    rig.bridge.publish_in(room.clone(), &Bytes::new()).expect("published");
    assert!(rig.requests()[0].options.join_leave);
    rooms.channels.namespaces.clear();
    rig.bridge.set_rooms(rooms);
    let missing = Err(Unpublished::Namespace("chat".to_owned()));
    assert_eq!(rig.bridge.publish_in(room, &Bytes::new()), missing);
}

#[test]
fn one_node_publishes_and_it_changes_only_with_the_nodes() {
    let address = |node: u128| format!("10.0.0.{node}:1236").parse().expect("an address");
    let node =
        |node: u128| (Incarnation(node), ServingNode { address: address(node), leaves: false });
    let cluster = |nodes: &[u128]| Cluster {
        nodes: nodes.iter().copied().map(node).collect(),
        ..Cluster::default()
    };
    let (three, two) = (cluster(&[1, 2, 3]), cluster(&[1, 3]));
    let mut rig = rig(Namespace::default());
    assert!(!rig.bridge.publishes(&channel("chat:0")), "other nodes aren't known yet");
    rig.bridge.set_cluster(three.clone());
    let mut counts = BTreeMap::new();
    for room in (0..300).map(|n| channel(&format!("chat:{n}"))) {
        let chosen = three.publisher(&room).expect("an address");
        *counts.entry(chosen).or_insert(0) += 1;
        assert_eq!(rig.bridge.publishes(&room), chosen == address(1));
        if chosen != address(2) {
            assert_eq!(two.publisher(&room), Some(chosen));
        }
    }
    assert!(counts.len() == 3 && counts.values().all(|count| *count > 50), "{counts:?}");
}

#[test]
fn lost_subscriptions_begin_again() {
    let mut rig = rig(Namespace::default());
    rig.directory.add(1);
    rig.change(1, ClientChange::Join(b"a"));
    rig.change(1, ClientChange::Join(b"b"));
    rig.answer(false);
    rig.bridge.lose(&channel("chat:a"));
    rig.bridge.ask(&rig.directory);
    let again: Vec<Channel> = rig.requests().into_iter().map(|it| it.channel).collect();
    assert_eq!(again, [channel("chat:a")]);
    rig.bridge.lose_all();
    rig.bridge.ask(&rig.directory);
    assert_eq!(rig.requests().len(), 2);
}

#[derive(Debug, Clone)]
enum Step {
    Come(u32),
    Go(u32),
    Bind(u32, u8),
    Unbind(u32),
    Join(u32, u8),
    Leave(u32, u8),
    Ungroup(u8),
    /// The cores answer what they have been asked.
    Answer,
    Refuse,
    TryAgain,
}

fn step() -> impl Strategy<Value = Step> {
    let (client, name) = (0..3_u32, b'a'..b'd');
    prop_oneof![
        client.clone().prop_map(Step::Come),
        client.clone().prop_map(Step::Go),
        (client.clone(), name.clone()).prop_map(|(client, name)| Step::Bind(client, name)),
        client.clone().prop_map(Step::Unbind),
        (client.clone(), name.clone()).prop_map(|(client, name)| Step::Join(client, name)),
        (client, name.clone()).prop_map(|(client, name)| Step::Leave(client, name)),
        name.prop_map(Step::Ungroup),
        Just(Step::Answer),
        Just(Step::Refuse),
        Just(Step::TryAgain),
    ]
}

impl Rig {
    fn take(&mut self, step: &Step) {
        match *step {
            Step::Come(client) if !self.directory.has(client) => self.directory.add(client),
            Step::Come(_) => {}
            Step::Go(client) => _ = self.directory.remove(client),
            Step::Bind(client, name) => self.change(client, ClientChange::BindUser(&[name])),
            Step::Unbind(client) => self.change(client, ClientChange::UnbindUser),
            Step::Join(client, name) => self.change(client, ClientChange::Join(&[name])),
            Step::Leave(client, name) => self.change(client, ClientChange::Leave(&[name])),
            Step::Ungroup(name) => self.directory.ungroup(&[name]),
            Step::Answer => self.answer(false),
            Step::Refuse => self.answer(true),
            Step::TryAgain => self.bridge.try_again(&self.directory),
        }
        self.bridge.follow(&mut self.directory);
    }
}

proptest! {
    #[test]
    fn the_cores_know_who_is_there(steps in vec(step(), 0..60), presence: bool) {
        let mut rig = rig(Namespace { presence, ..Namespace::default() });
        for step in &steps {
            rig.take(step);
        }
        for _ in 0..2 {
            rig.answer(false);
            rig.bridge.try_again(&rig.directory);
        }
        let mut there = BTreeMap::new();
        for client in (0..3).filter(|client| rig.directory.has(*client)) {
            let user = rig.directory.user(client).map(|user| lossy(user).to_string());
            if let Some(user) = &user {
                there.insert((channel(&format!("#{user}")), rig.bridge.id(client)), None);
            }
            for group in rig.directory.groups(client) {
                let shown = presence.then(|| user.clone().unwrap_or_default());
                let room = rig.bridge.room(group).expect("a channel");
                there.insert((room, rig.bridge.id(client)), shown);
            }
        }
        prop_assert_eq!(&rig.known, &there);
        prop_assert!(rig.bridge.due.is_empty() && rig.bridge.asked.is_empty());
        prop_assert_eq!(rig.bridge.seats.values().map(BTreeMap::len).sum::<usize>(), there.len());
    }
}
