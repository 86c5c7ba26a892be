//! Checks that the state machines learn of exactly the connected clients, for any order of events.
use proptest::collection::vec;
use proptest::prelude::*;
use tokio::sync::mpsc::Receiver;

use super::*;
use crate::backup::ServingNode;
use crate::request::ClientChange;
use crate::tests::AllowAll;
use orbweb_client::mailbox::ShardSender;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{OperationBody, Subscribed};
use orbweb_protocol::user::UserState;

const ADDRESS: &str = "10.0.0.1:1236";
const LOCAL_NODE: Incarnation = Incarnation(1);

struct Fixture {
    bridge: Bridge,
    directory: Directory,
    events: Receiver<Event>,
    _mailbox: (ShardSender, ShardReceiver),
    /// A model of the state machines: the subscribers of each channel, with the user that others see.
    subscribed: BTreeMap<(Channel, ClientId), Option<String>>,
}

fn fixture(chat: Namespace) -> Fixture {
    let (state_machines, events) = EngineSender::channel();
    let (sender, mailbox) = ShardSender::channel();
    let namespaces = [("chat".to_owned(), chat)].into();
    let config = BridgeConfig {
        namespace: Some("chat".to_owned()),
        channels: Channels { namespaces, ..Channels::default() },
        message_bytes_max: 1024,
    };
    let node = NodeId { name: "n1".parse().expect("a name"), incarnation: LOCAL_NODE };
    let wall_clock = || std::time::Duration::from_millis(7);
    let context = BridgeContext {
        shard: ShardId(3),
        state_machines,
        mailbox,
        node,
        wall_clock,
        stores_messages: false,
        config,
    };
    let (bridge, mailbox) = Bridge::new(
        context,
        ADDRESS.parse().expect("an address"),
        std::sync::Arc::new(AllowAll::default()),
    );
    let mut directory = Directory::default();
    directory.track_members();
    Fixture { bridge, directory, events, _mailbox: (sender, mailbox), subscribed: BTreeMap::new() }
}

impl Fixture {
    fn change(&mut self, client: u32, change: ClientChange<'_>) {
        self.directory.change(client, change).expect("allowed");
        self.bridge.apply_changes(&mut self.directory);
    }

    fn requests(&mut self) -> Vec<Request> {
        let events = std::iter::from_fn(|| self.events.try_recv().ok());
        let requests = events.map(|event| match event {
            Event::Request(request) => request,
            other => panic!("{other:?}"),
        });
        requests.collect()
    }

    /// Replies to all requests like the state machines. With `reject`, they act as if overloaded.
    fn reply_to_all(&mut self, reject: bool) {
        for Request { id, channel, kind, .. } in self.requests() {
            match kind {
                RequestKind::Subscribe { client, info, .. } => {
                    let reply = match reject {
                        true => Reply::Failed(ErrorCode::TooManyRequests),
                        false => Reply::Subscribed(Subscribed {
                            position: None,
                            recovered: false,
                            publications: vec![],
                            replay: None,
                            user: UserState::None,
                        }),
                    };
                    if !reject {
                        let user = info.map(|info| info.user.to_string());
                        self.subscribed.insert((channel, client), user);
                    }
                    assert_eq!(self.bridge.handle_reply(id.number, &reply), None);
                }
                RequestKind::Unsubscribe { client } => {
                    _ = self.subscribed.remove(&(channel, client))
                }
                other => panic!("{other:?}"),
            }
        }
    }
}

fn channel(name: &str) -> Channel {
    Channel::parse(name).expect("a channel")
}

#[test]
fn a_cluster_wide_id_ends_with_the_php_client_id() {
    let id = fixture(Namespace::default()).bridge.client_id(0x2a).to_string().replace('-', "");
    assert!(id.ends_with("0a00000104d40000002a"), "{id}");
}

#[test]
fn invalid_channel_names_are_reported() {
    let mut fixture = fixture(Namespace::default());
    let long = [b'x'; 300];
    assert_eq!(
        (fixture.bridge.group_channel(b"\xff"), fixture.bridge.group_channel(&long), inbox(&long)),
        (None, None, None)
    );
    fixture.directory.add(1);
    fixture.change(1, ClientChange::Join(&long));
    assert!(fixture.requests().is_empty());
    assert_eq!(fixture.bridge.publish_to(None, Arc::default()), Err(PublishError::InvalidName));
}

#[test]
fn a_publication_has_the_origin_tag_and_the_options_of_its_channel() {
    let mut fixture = fixture(Namespace { presence: true, ..Namespace::default() });
    let group_channel = fixture.bridge.group_channel(b"lobby");
    assert_eq!(group_channel, Some(channel("chat:lobby")));
    let message = fixture.bridge.to_publication(b"1", false).expect("JSON");
    fixture.bridge.publish_to(group_channel, message).expect("published");
    let [request] = &fixture.requests()[..] else { panic!("one publication") };
    assert!(request.options.presence);
    let RequestKind::Operation(OperationBody::Publish { message, key: None }) = &request.kind
    else {
        panic!("{request:?}")
    };
    assert!(is_from_php(message) && *message.data == *b"1" && message.time_ms == 7);
    let failed = Reply::Failed(ErrorCode::Internal);
    assert_eq!(fixture.bridge.handle_reply(request.id.number, &failed), Some(ErrorCode::Internal));
}

#[test]
fn a_stored_message_keeps_its_exact_bytes() {
    let bridge = fixture(Namespace::default()).bridge;
    for sent in [&b""[..], b"hi", b"\"hi\"", b"{\n\"a\": 1}\n", b" 1", b"\xff\0"] {
        let message = bridge.to_publication(sent, true).expect("within the limits");
        assert_eq!(*text::to_exact_message(&message), *sent);
    }
}

#[test]
fn new_settings_apply_to_later_publications() {
    let mut fixture = fixture(Namespace::default());
    let channel = fixture.bridge.group_channel(b"lobby");
    let mut config = fixture.bridge.config.clone();
    let chat = Namespace { join_leave: true, ..Namespace::default() };
    config.channels.namespaces.insert("chat".to_owned(), chat);
    fixture.bridge.set_config(config.clone());
    fixture.bridge.publish_to(channel.clone(), Arc::default()).expect("published");
    assert!(fixture.requests()[0].options.join_leave);
    config.channels.namespaces.clear();
    fixture.bridge.set_config(config);
    let missing = Err(PublishError::UnknownNamespace("chat".to_owned()));
    assert_eq!(fixture.bridge.publish_to(channel, Arc::default()), missing);
}

#[test]
fn each_channel_has_one_publisher_that_changes_only_with_membership() {
    let address = |node: u128| format!("10.0.0.{node}:1236").parse().expect("an address");
    let node = |node: u128| {
        (Incarnation(node), ServingNode { address: address(node), is_draining: false })
    };
    let cluster = |nodes: &[u128]| Cluster {
        nodes: nodes.iter().copied().map(node).collect(),
        ..Cluster::default()
    };
    let (three, two) = (cluster(&[1, 2, 3]), cluster(&[1, 3]));
    let mut fixture = fixture(Namespace::default());
    assert!(!fixture.bridge.is_publisher(&channel("chat:0")), "other nodes aren't known yet");
    fixture.bridge.set_cluster(three.clone());
    let mut counts = BTreeMap::new();
    for group_channel in (0..300).map(|n| channel(&format!("chat:{n}"))) {
        let chosen = three.publisher(&group_channel).expect("an address");
        *counts.entry(chosen).or_insert(0) += 1;
        assert_eq!(fixture.bridge.is_publisher(&group_channel), chosen == address(1));
        if chosen != address(2) {
            assert_eq!(two.publisher(&group_channel), Some(chosen));
        }
    }
    assert!(counts.len() == 3 && counts.values().all(|count| *count > 50), "{counts:?}");
}

#[test]
fn lost_subscriptions_are_restored() {
    let mut fixture = fixture(Namespace::default());
    fixture.directory.add(1);
    fixture.change(1, ClientChange::Join(b"a"));
    fixture.change(1, ClientChange::Join(b"b"));
    fixture.reply_to_all(false);
    fixture.bridge.resubscribe(&channel("chat:a"));
    fixture.bridge.flush(&fixture.directory);
    let resubscribed: Vec<Channel> = fixture.requests().into_iter().map(|it| it.channel).collect();
    assert_eq!(resubscribed, [channel("chat:a")]);
    fixture.bridge.resubscribe_all();
    fixture.bridge.flush(&fixture.directory);
    assert_eq!(fixture.requests().len(), 2);
}

#[derive(Debug, Clone)]
enum Step {
    Connect(u32),
    Disconnect(u32),
    Bind(u32, u8),
    Unbind(u32),
    Join(u32, u8),
    Leave(u32, u8),
    Ungroup(u8),
    /// The state machines reply to all pending requests.
    Reply,
    Reject,
    Retry,
}

fn step() -> impl Strategy<Value = Step> {
    let (client, name) = (0..3_u32, b'a'..b'd');
    prop_oneof![
        client.clone().prop_map(Step::Connect),
        client.clone().prop_map(Step::Disconnect),
        (client.clone(), name.clone()).prop_map(|(client, name)| Step::Bind(client, name)),
        client.clone().prop_map(Step::Unbind),
        (client.clone(), name.clone()).prop_map(|(client, name)| Step::Join(client, name)),
        (client, name.clone()).prop_map(|(client, name)| Step::Leave(client, name)),
        name.prop_map(Step::Ungroup),
        Just(Step::Reply),
        Just(Step::Reject),
        Just(Step::Retry),
    ]
}

impl Fixture {
    fn apply(&mut self, step: &Step) {
        match *step {
            Step::Connect(client) if !self.directory.contains(client) => self.directory.add(client),
            Step::Connect(_) => {}
            Step::Disconnect(client) => _ = self.directory.remove(client),
            Step::Bind(client, name) => self.change(client, ClientChange::BindUser(&[name])),
            Step::Unbind(client) => self.change(client, ClientChange::UnbindUser),
            Step::Join(client, name) => self.change(client, ClientChange::Join(&[name])),
            Step::Leave(client, name) => self.change(client, ClientChange::Leave(&[name])),
            Step::Ungroup(name) => _ = self.directory.ungroup(&[name]),
            Step::Reply => self.reply_to_all(false),
            Step::Reject => self.reply_to_all(true),
            Step::Retry => self.bridge.retry_rejected(&self.directory),
        }
        self.bridge.apply_changes(&mut self.directory);
    }
}

proptest! {
    #[test]
    fn the_state_machines_know_exactly_the_current_subscribers(steps in vec(step(), 0..60), presence: bool) {
        let mut fixture = fixture(Namespace { presence, ..Namespace::default() });
        for step in &steps {
            fixture.apply(step);
        }
        for _ in 0..2 {
            fixture.reply_to_all(false);
            fixture.bridge.retry_rejected(&fixture.directory);
        }
        let mut expected = BTreeMap::new();
        for client in (0..3).filter(|client| fixture.directory.contains(*client)) {
            let user = fixture.directory.user(client).map(|user| to_str_lossy(user).to_string());
            if let Some(user) = &user {
                expected.insert((channel(&format!("#{user}")), fixture.bridge.client_id(client)), None);
            }
            for group in fixture.directory.groups(client) {
                let visible_user = presence.then(|| user.clone().unwrap_or_default());
                let channel = fixture.bridge.group_channel(group).expect("a channel");
                expected.insert((channel, fixture.bridge.client_id(client)), visible_user);
            }
        }
        prop_assert_eq!(&fixture.subscribed, &expected);
        prop_assert!(fixture.bridge.dirty.is_empty() && fixture.bridge.in_flight.is_empty());
        prop_assert_eq!(fixture.bridge.subscriptions.values().map(BTreeMap::len).sum::<usize>(), expected.len());
    }
}
