//! Reads through a gateway: which questions it sends to owners, and which clients get the answers.
use super::*;
use crate::delivery::shared::AnswerEncoding;
use crate::protocol::ids::Epoch;
use crate::protocol::peer::{Answer, Lane, Query};

/// A gateway; the test plays its owners.
struct Gateway {
    core: Core,
    owner: Incarnation,
    now: u64,
    /// Numbers of the questions that it has sent, and what they ask.
    asked: Vec<(u64, Query)>,
    replies: Vec<(u64, Reply)>,
}

impl Gateway {
    fn new() -> Self {
        let mut mesh = Mesh::new();
        let [owner, _, gateway] = mesh.roles();
        let core = mesh.cores.remove(&gateway).expect("a node");
        Self { core, owner, now: mesh.now, asked: vec![], replies: vec![] }
    }

    fn handle(&mut self, event: Event) {
        let mut actions = Vec::new();
        self.core.handle(event, Millis(self.now), &mut actions);
        for action in actions {
            match action {
                Action::Send(Sending { frame: PeerFrame::Ask { number, query, .. }, .. }) => {
                    self.asked.push((number, query));
                }
                Action::Reply { to, reply } => self.replies.push((to.number, reply)),
                _ => {}
            }
        }
    }

    fn request(&mut self, number: u64, ask: Ask) {
        let id = RequestId { shard: ShardId(0), number };
        self.handle(Event::Request(Request { id, channel: alice(), options: OPTIONS, ask }));
    }

    fn answer(&mut self, number: u64, answer: Answer) {
        let frames = vec![PeerFrame::Answer { number, answer }];
        self.handle(Event::Frames { from: self.owner, frames });
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms / 20 {
            self.now += 20;
            self.handle(Event::Tick);
        }
    }

    /// The numbers of the questions that were sent since the last call.
    fn asked(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.asked).into_iter().map(|(number, _)| number).collect()
    }
}

fn stats(clients: u64) -> Answer {
    Answer::PresenceStats { clients, users: clients }
}

#[test]
fn equal_reads_share_an_answer_that_is_not_older_than_they_are() {
    let mut gateway = Gateway::new();
    gateway.request(1, Ask::Read(Query::PresenceStats));
    let [first] = gateway.asked()[..] else { panic!("one question") };
    for number in 2..=1_000 {
        gateway.request(number, Ask::Read(Query::PresenceStats));
    }
    assert!(gateway.asked().is_empty(), "the answer on its way may be older than they are");
    gateway.answer(first, stats(1));
    let counts = |clients| Reply::Read(stats(clients).into());
    assert_eq!(gateway.replies, [(1, counts(1))]);
    let [second] = gateway.asked()[..] else { panic!("one question for all others") };
    gateway.answer(second, stats(2));
    let others = (2..=1_000).map(|number| (number, counts(2)));
    assert_eq!(gateway.replies.split_off(1), others.collect::<Vec<_>>());
    assert!(gateway.asked().is_empty() && gateway.core.router.is_idle());
}

#[test]
fn all_who_ask_at_once_are_given_the_same_presence() {
    let mut gateway = Gateway::new();
    for number in 0..3 {
        gateway.request(number, Ask::Read(Query::Presence));
    }
    for _ in 0..2 {
        let [number] = gateway.asked()[..] else { panic!("one question at a time") };
        gateway.answer(number, Answer::Presence(vec![]));
    }
    let shared: Vec<_> = gateway.replies.iter().map(|(_, reply)| reply).collect();
    let [_, Reply::Read(one), Reply::Read(other)] = &shared[..] else { panic!("{shared:?}") };
    one.encoded(AnswerEncoding::Client, || "encoded once".into());
    assert_eq!(other.encoded(AnswerEncoding::Client, || "encoded again".into()), "encoded once");
}

#[test]
fn a_long_answer_is_paid_for_with_a_pause_that_short_ones_do_not_wait_for() {
    let mut gateway = Gateway::new();
    let info = ClientInfo {
        user: "alice".into(),
        client: ClientId(1),
        conn_info: vec![b' '; 16 << 20].into(),
        chan_info: Bytes::new(),
    };
    gateway.request(1, Ask::Read(Query::Presence));
    gateway.request(2, Ask::Read(Query::Presence));
    let [first] = gateway.asked()[..] else { panic!("one question") };
    gateway.answer(first, Answer::Presence(vec![info]));
    gateway.request(3, Ask::Read(Query::PresenceStats));
    let [short] = gateway.asked()[..] else { panic!("the short one") };
    gateway.answer(short, stats(1));
    gateway.run(400);
    assert!(gateway.asked().is_empty());
    gateway.run(200);
    assert_eq!(gateway.asked().len(), 1, "16 MiB for one of three nodes take half a second");
}

#[test]
fn an_owner_that_is_late_is_not_asked_again_at_once() {
    let mut gateway = Gateway::new();
    gateway.request(1, Ask::Read(Query::Presence));
    assert_eq!(gateway.asked().len(), 1);
    gateway.run(1_900);
    assert!(gateway.asked().is_empty());
    gateway.handle(link_up(gateway.owner));
    assert_eq!(gateway.asked().len(), 1, "the question or its answer is lost");
    gateway.run(2_100);
    assert_eq!(gateway.asked().len(), 1);
}

#[test]
fn an_owner_without_a_link_is_asked_again_until_a_relay_works() {
    let mut gateway = Gateway::new();
    gateway.request(1, Ask::Read(Query::Presence));
    assert_eq!(gateway.asked().len(), 1);
    gateway.handle(Event::LinkDown(gateway.owner));
    for _ in 0..3 {
        gateway.run(260);
        assert_eq!(gateway.asked().len(), 1);
    }
    gateway.handle(link_up(gateway.owner));
    assert_eq!(gateway.asked().len(), 1);
    gateway.run(1_900);
    assert!(gateway.asked().is_empty());
}

#[test]
fn a_long_answer_travels_beside_deliveries() {
    let mut mesh = Mesh::new();
    let [owner, _, gateway] = mesh.roles();
    for (bytes, expected) in [(10, Lane::Data), (100 << 10, Lane::Bulk)] {
        let message = Arc::new(Message { data: vec![b'1'; bytes].into(), ..Message::default() });
        mesh.ask(owner, Ask::Operation(Body::Publish { message, key: None }));
        // This read makes sure that the owner is known to be the owner for a while.
        assert!(mesh.history(gateway).is_ok());
        let history = History { limit: 10, since: None, reverse: false, bytes: u32::MAX };
        let (slot, channel, query) = (alice().slot(SLOTS), alice(), Query::History(history));
        let (epoch, options) = (Epoch::NONE, OPTIONS);
        let ask = PeerFrame::Ask { number: 1, slot, epoch, channel, options, query };
        let (mut actions, core) = (Vec::new(), mesh.cores.get_mut(&owner).expect("a node"));
        let asked = Event::Frames { from: gateway, frames: vec![ask] };
        core.handle(asked, Millis(mesh.now), &mut actions);
        let lane = actions.into_iter().find_map(|action| match action {
            Action::Send(Sending { lane, frame: PeerFrame::Answer { .. }, .. }) => Some(lane),
            _ => None,
        });
        assert_eq!(lane, Some(expected));
    }
}
