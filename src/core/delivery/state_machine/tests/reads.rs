//! Reads through a requester: which queries it sends to owners, and which clients get the responses.
use super::*;
use crate::shared::ResponseEncoding;
use orbweb_protocol::ids::Epoch;
use orbweb_protocol::peer::{Lane, Query, Response};

/// A requester; the test acts as its owners.
struct Requester {
    machine: StateMachine,
    owner: Incarnation,
    now: u64,
    /// The queries that it has sent, with their numbers.
    queries: Vec<(u64, Query)>,
    replies: Vec<(u64, Reply)>,
}

impl Requester {
    fn new() -> Self {
        let mut mesh = Mesh::new();
        let [owner, _, requester] = mesh.roles();
        let machine = mesh.machines.remove(&requester).expect("a node");
        Self { machine, owner, now: mesh.now, queries: vec![], replies: vec![] }
    }

    fn handle(&mut self, event: Event) {
        let mut actions = Vec::new();
        self.machine.handle(event, Millis(self.now), &mut actions);
        for action in actions {
            match action {
                Action::Send(OutgoingFrame {
                    frame: PeerFrame::Query { number, query, .. },
                    ..
                }) => {
                    self.queries.push((number, query));
                }
                // The owner has none of the queries.
                Action::Send(OutgoingFrame { frame: PeerFrame::Inquiry(inquiry), .. }) => {
                    let frames = vec![PeerFrame::InquiryReply(inquiry)];
                    self.handle(Event::Frames { from: self.owner, frames });
                }
                Action::Reply { to, reply } => self.replies.push((to.number, reply)),
                _ => {}
            }
        }
    }

    fn request(&mut self, number: u64, kind: RequestKind) {
        let id = RequestId { shard: ShardId(0), number };
        self.handle(Event::Request(Request { id, channel: alice(), options: OPTIONS, kind }));
    }

    fn respond(&mut self, number: u64, response: Response) {
        let frames = vec![PeerFrame::Response { number, response }];
        self.handle(Event::Frames { from: self.owner, frames });
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms / 20 {
            self.now += 20;
            self.handle(Event::Tick);
        }
    }

    /// The numbers of the queries sent since the last call.
    fn take_query_numbers(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.queries).into_iter().map(|(number, _)| number).collect()
    }
}

fn stats(clients: u64) -> Response {
    Response::PresenceStats { clients, users: clients }
}

#[test]
fn identical_reads_share_a_response_that_is_not_older_than_they_are() {
    let mut requester = Requester::new();
    requester.request(1, RequestKind::Read(Query::PresenceStats));
    let [first] = requester.take_query_numbers()[..] else { panic!("expected one query") };
    for number in 2..=1_000 {
        requester.request(number, RequestKind::Read(Query::PresenceStats));
    }
    assert!(
        requester.take_query_numbers().is_empty(),
        "the response in flight may be older than these reads"
    );
    requester.respond(first, stats(1));
    let counts = |clients| Reply::Read(stats(clients).into());
    assert_eq!(requester.replies, [(1, counts(1))]);
    let [second] = requester.take_query_numbers()[..] else {
        panic!("expected one query for all other reads")
    };
    requester.respond(second, stats(2));
    let others = (2..=1_000).map(|number| (number, counts(2)));
    assert_eq!(requester.replies.split_off(1), others.collect::<Vec<_>>());
    assert!(
        requester.take_query_numbers().is_empty()
            && requester.machine.router.has_finished(Millis(u64::MAX))
    );
}

#[test]
fn concurrent_presence_reads_share_one_encoded_response() {
    let mut requester = Requester::new();
    for number in 0..3 {
        requester.request(number, RequestKind::Read(Query::Presence));
    }
    for _ in 0..2 {
        let [number] = requester.take_query_numbers()[..] else {
            panic!("expected one query at a time")
        };
        requester.respond(number, Response::Presence(vec![]));
    }
    let shared: Vec<_> = requester.replies.iter().map(|(_, reply)| reply).collect();
    let [_, Reply::Read(one), Reply::Read(other)] = &shared[..] else { panic!("{shared:?}") };
    one.encoded(ResponseEncoding::JsonClient, || "encoded once".into());
    assert_eq!(
        other.encoded(ResponseEncoding::JsonClient, || "encoded again".into()),
        "encoded once"
    );
}

#[test]
fn a_large_response_throttles_expensive_reads_but_not_cheap_ones() {
    let mut requester = Requester::new();
    let info = ClientInfo {
        user: "alice".into(),
        client: ClientId(1),
        conn_info: vec![b' '; 16 << 20].into(),
        chan_info: Bytes::new(),
    };
    requester.request(1, RequestKind::Read(Query::Presence));
    requester.request(2, RequestKind::Read(Query::Presence));
    let [first] = requester.take_query_numbers()[..] else { panic!("expected one query") };
    requester.respond(first, Response::Presence(vec![info]));
    requester.request(3, RequestKind::Read(Query::PresenceStats));
    let [cheap] = requester.take_query_numbers()[..] else { panic!("expected the cheap query") };
    requester.respond(cheap, stats(1));
    requester.run(400);
    assert!(requester.take_query_numbers().is_empty());
    requester.run(200);
    assert_eq!(
        requester.take_query_numbers().len(),
        1,
        "16 MiB for one of three nodes take half a second"
    );
}

#[test]
fn a_query_to_a_slow_owner_is_not_retried_immediately() {
    let mut requester = Requester::new();
    requester.request(1, RequestKind::Read(Query::Presence));
    assert_eq!(requester.take_query_numbers().len(), 1);
    requester.run(1_900);
    assert!(requester.take_query_numbers().is_empty());
    requester.handle(link_up(requester.owner));
    assert_eq!(requester.take_query_numbers().len(), 1, "the query or its response may be lost");
    requester.run(2_100);
    assert_eq!(requester.take_query_numbers().len(), 1);
}

#[test]
fn a_query_to_an_owner_without_a_link_is_retried_until_a_relay_works() {
    let mut requester = Requester::new();
    requester.request(1, RequestKind::Read(Query::Presence));
    assert_eq!(requester.take_query_numbers().len(), 1);
    requester.handle(Event::LinkDown(requester.owner));
    for _ in 0..3 {
        requester.run(260);
        assert_eq!(requester.take_query_numbers().len(), 1);
    }
    requester.handle(link_up(requester.owner));
    assert_eq!(requester.take_query_numbers().len(), 1);
    requester.run(1_900);
    assert!(requester.take_query_numbers().is_empty());
}

#[test]
fn a_large_response_uses_the_bulk_lane() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    for (bytes, expected) in [(10, Lane::Data), (100 << 10, Lane::Bulk)] {
        let message = Arc::new(Message { data: vec![b'1'; bytes].into(), ..Message::default() });
        mesh.request(owner, RequestKind::Operation(OperationBody::Publish { message, key: None }));
        // This read gives the owner a read lease.
        assert!(mesh.history_len(requester).is_ok());
        let history = HistoryQuery { limit: 10, since: None, reverse: false, bytes: u32::MAX };
        let (slot, channel, query) = (alice().slot(SLOTS), alice(), Query::History(history));
        let (epoch, options) = (Epoch::NONE, OPTIONS);
        let frame = PeerFrame::Query { number: 1, slot, epoch, channel, options, query };
        let (mut actions, machine) = (Vec::new(), mesh.machines.get_mut(&owner).expect("a node"));
        let event = Event::Frames { from: requester, frames: vec![frame] };
        machine.handle(event, Millis(mesh.now), &mut actions);
        let lane = actions.into_iter().find_map(|action| match action {
            Action::Send(OutgoingFrame { lane, frame: PeerFrame::Response { .. }, .. }) => {
                Some(lane)
            }
            _ => None,
        });
        assert_eq!(lane, Some(expected));
    }
}
