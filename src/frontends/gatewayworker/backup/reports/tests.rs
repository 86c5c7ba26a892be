//! One surviving node reports the clients of a failed one. The `closings` simulation has several nodes and faults.
use super::*;
use crate::backup::{ClientBindings, Cluster};
use crate::roster::tests::cluster;

const LOCAL: Incarnation = Incarnation(1);
const FAILED: Incarnation = Incarnation(2);

#[derive(Default)]
struct Host {
    users: Vec<&'static str>,
    has_logins: bool,
    reported: Vec<u32>,
}

impl ReportHost for Host {
    fn has_user(&self, user: &[u8]) -> bool {
        self.users.iter().any(|it| it.as_bytes() == user)
    }

    fn has_logins(&self) -> bool {
        self.has_logins
    }

    fn deliver(&mut self, batch: &CloseBatch, _: &Roster) -> Option<Vec<u32>> {
        let clients: Vec<u32> = batch.clients.iter().map(|it| it.id).collect();
        self.reported.extend(&clients);
        Some(clients)
    }

    fn close_reported(&mut self, clients: &[u32]) {
        panic!("{clients:?} were closed at a node that was never missing");
    }
}

struct Survivor {
    reports: CloseReports,
    roster: Roster,
    host: Host,
    now: Instant,
}

impl Survivor {
    /// The failed node had the clients 1 of Ann and 2 of Bob.
    fn new(mode: NodeDownClose) -> Self {
        let (mut roster, now) = (Roster::default(), Instant::now());
        roster.set_cluster(cluster(&[1, 2]), now);
        roster.set_cluster(Cluster { dead: [FAILED].into(), ..cluster(&[1]) }, now);
        let clients = [(1, "ann"), (2, "bob")].map(|(id, user)| ClientBackup {
            id,
            port: 8282,
            from: "192.0.2.1:5".parse().expect("an address"),
            session: Bytes::new(),
            bindings: ClientBindings {
                groups: Vec::new(),
                user: Some(user.into()),
                worker: Some(WorkerRef::Named("127.0.0.1:App:0".to_owned())),
            },
        });
        let mut reports = CloseReports::new(LOCAL, mode);
        reports.start(FAILED, roster.cluster().nodes[&LOCAL].address, clients.into(), now);
        Self { reports, roster, host: Host::default(), now }
    }

    /// Returns the messages for other nodes.
    fn run(&mut self, time: Duration) -> Vec<(Incarnation, ReportMessage)> {
        let (end, mut messages) = (self.now + time, Vec::new());
        while self.now < end {
            messages.extend(self.reports.poll(&self.roster, &mut self.host, self.now));
            self.now += RETRY_DELAY;
        }
        messages
    }
}

#[test]
fn a_report_waits_while_clients_log_in_but_not_forever() {
    let mut node = Survivor::new(NodeDownClose::AnyWorker);
    node.host.has_logins = true;
    node.run(LOGIN_WAIT_MAX / 2);
    assert!(node.host.reported.is_empty());
    node.host.users.push("ann");
    node.run(LOGIN_WAIT_MAX);
    assert_eq!(node.host.reported, [2]);
}

#[test]
fn a_node_that_returns_is_reminded_until_it_has_closed_its_reported_clients() {
    let mut node = Survivor::new(NodeDownClose::AnyWorker);
    assert_eq!(node.run(ROUND_TIMEOUT), []);
    node.roster.set_cluster(cluster(&[1, 2]), node.now);
    let notices = node.run(ROUND_TIMEOUT);
    let expected = (FAILED, ReportMessage::Reported(FAILED, vec![1, 2]));
    assert!(notices.len() > 1 && notices.iter().all(|it| *it == expected), "{notices:?}");
    let closed = ReportMessage::Closed(vec![1, 2]);
    node.reports.handle(FAILED, closed, &node.roster, &mut node.host, node.now);
    assert_eq!(node.run(ROUND_TIMEOUT), []);
}

#[test]
fn a_client_without_a_uid_is_reported_only_on_request() {
    let client = |user: Option<&'static str>| ClientBackup {
        id: 1,
        port: 8282,
        from: "192.0.2.1:5".parse().expect("an address"),
        session: Bytes::new(),
        bindings: ClientBindings { user: user.map(Bytes::from), ..ClientBindings::default() },
    };
    let is_reported = |mode, user| {
        let mut reports = CloseReports::new(LOCAL, mode);
        let address = "127.0.0.1:1236".parse().expect("an address");
        reports.start(FAILED, address, vec![client(user)], Instant::now());
        !reports.reports.is_empty()
    };
    assert!(is_reported(NodeDownClose::default(), Some("ann")));
    assert!(!is_reported(NodeDownClose::default(), None));
    assert!(is_reported(NodeDownClose::AnyWorker, None));
}

#[test]
fn nobody_is_reported_without_a_safe_way() {
    for (mode, cluster) in [
        (NodeDownClose::Never, cluster(&[1])),
        (NodeDownClose::SameWorker, cluster(&[1])),
        (NodeDownClose::AnyWorker, Cluster { in_minority: true, ..cluster(&[1]) }),
    ] {
        let mut node = Survivor::new(mode);
        node.roster.set_cluster(cluster, node.now);
        assert_eq!(node.run(2 * WORKER_WAIT_MAX), []);
        assert!(node.host.reported.is_empty() && node.reports.reports.is_empty(), "{mode:?}");
    }
}
