//! Benchmark scenarios: which clients connect to which node, and what they publish. All systems run the same ones.

/// The size of a publication's payload, including the quotes.
pub(crate) const DATA_BYTES: usize = 128;

/// A named workload with its clients.
#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) members: usize,
    pub(crate) recipients: Recipients,
    pub(crate) workload: Workload,
    pub(crate) servers: Servers,
}

/// How the servers are set up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Servers {
    pub(crate) nodes: usize,
    /// Whether clients connect with TLS.
    pub(crate) tls: bool,
    /// The number of values that the cluster stores before clients connect.
    pub(crate) keys: u32,
}

impl Servers {
    /// The setup that all systems support.
    pub(crate) const BASIC: Self = Self { nodes: 2, tls: false, keys: 0 };
}

#[derive(Clone, Debug)]
pub(crate) enum Workload {
    /// Members publish, at a total of `rate` publications per second.
    Traffic { rate: u32 },
    /// Like `Traffic`: first at the highest rate that the system sustains, then at half of it.
    Saturate,
    /// Members are connected and subscribed, and publish nothing.
    Idle,
    /// Members connect, one after the other.
    Connect,
    /// New users continuously connect, subscribe, publish to each other and disconnect, at `rate` users per second.
    Churn { rate: u32 },
    /// All members lose their connections, miss some publications, and reconnect at once to recover them.
    Storm,
}

/// The clients that receive a publication.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Recipients {
    /// All members of the publisher's room, which is one of `rooms`. `history` says whether Orbweb keeps the rooms'
    /// history; other systems never do.
    Rooms { rooms: usize, history: bool },
    /// One user, on another node. Orbweb publishes to that user's inbox. `history` says whether the inbox
    /// keeps its history; other systems never do.
    User { history: bool },
}

/// One client on one node. It is a member of one room; in user-to-user scenarios it is the only member.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) user: String,
    pub(crate) node: usize,
    pub(crate) room: usize,
    /// The room that it publishes to.
    pub(crate) target_room: usize,
}

impl Scenario {
    /// All scenarios, in the order in which they run.
    pub(crate) fn all() -> Vec<Self> {
        let traffic = |name, title, members, reach, rate| Self {
            name,
            title,
            members,
            recipients: reach,
            workload: Workload::Traffic { rate },
            servers: Servers::BASIC,
        };
        let rooms_of = |rooms| Recipients::Rooms { rooms, history: false };
        let (room, rooms) = (rooms_of(1), rooms_of(100));
        let stream = Recipients::Rooms { rooms: 1, history: true };
        let (direct, history) =
            (Recipients::User { history: false }, Recipients::User { history: true });
        let users_on = |name, title, reach, servers| Self {
            servers,
            ..traffic(name, title, 200, reach, 1000)
        };
        let four = Servers { nodes: 4, ..Servers::BASIC };
        let tls = Servers { tls: true, ..Servers::BASIC };
        vec![
            traffic("fanout-30", "one room, 30/s", 1000, room, 30),
            traffic("fanout-150", "one room, 150/s", 1000, room, 150),
            // Two nodes that share a machine with the generator can't send this many one by one, so they batch queued
            // publications.
            traffic("fanout-800", "one room, 800/s", 1000, room, 800),
            traffic("rooms", "100 rooms, 3,000/s", 1000, rooms, 3000),
            // All systems sustain this rate, so their latencies are comparable.
            traffic("rooms-10000", "100 rooms, 10,000/s", 1000, rooms, 10_000),
            traffic("direct-1000", "users to users across nodes, 1,000/s", 200, direct, 1000),
            traffic("direct-4000", "users to users across nodes, 4,000/s", 200, direct, 4000),
            traffic(
                "history-fanout",
                "one room, 30/s; Orbweb with history, 2 replicas",
                1000,
                stream,
                30,
            ),
            traffic(
                "history-1000",
                "users to users, 1,000/s; Orbweb with history, 2 replicas",
                200,
                history,
                1000,
            ),
            traffic(
                "history-4000",
                "users to users, 4,000/s; Orbweb with history, 2 replicas",
                200,
                history,
                4000,
            ),
            // For half of the users, the owner is neither the sender's node nor the recipient's.
            users_on("four-direct", "users to users on four nodes, 1,000/s", direct, four),
            users_on(
                "four-history",
                "users to users on four nodes, 1,000/s; Orbweb with history, 2 replicas",
                history,
                four,
            ),
            users_on("tls-direct", "users to users over TLS, 1,000/s", direct, tls),
            Self {
                servers: tls,
                ..traffic("tls-fanout", "one room over TLS, 30/s", 1000, room, 30)
            },
            Self {
                servers: tls,
                ..Self::without_traffic("tls-connect", "connects with TLS", Workload::Connect)
            },
            Self {
                servers: tls,
                ..Self::without_traffic("tls-idle", "connected with TLS", Workload::Idle)
            },
            users_on(
                "data",
                "users to users, 1,000/s, on nodes that store values",
                direct,
                Servers { keys: 100_000, ..Servers::BASIC },
            ),
            Self {
                name: "saturate",
                title: "100 rooms, top rate with a p99 below 50 ms; latencies at half that rate",
                members: 1000,
                recipients: rooms,
                workload: Workload::Saturate,
                servers: Servers::BASIC,
            },
            Self {
                workload: Workload::Saturate,
                ..users_on("saturate-direct", "users to users, top rate", direct, Servers::BASIC)
            },
            Self {
                workload: Workload::Saturate,
                ..users_on(
                    "saturate-history",
                    "users to users, top rate; Orbweb with history, 2 replicas",
                    history,
                    Servers::BASIC,
                )
            },
            // Ten members per room. The number of rooms follows from the number of members.
            Self::without_traffic("idle", "connected and subscribed", Workload::Idle),
            Self::without_traffic(
                "connect",
                "connects, each with a token and a subscription",
                Workload::Connect,
            ),
            Self {
                name: "churn",
                title: "users that connect, subscribe, publish to each other and leave",
                members: 100,
                // Two members per room, one on each node.
                recipients: Recipients::Rooms { rooms: 50, history: true },
                workload: Workload::Churn { rate: 50 },
                servers: Servers::BASIC,
            },
            Self::without_traffic(
                "storm",
                "all clients reconnect at once, and recover what they have missed",
                Workload::Storm,
            ),
        ]
    }

    fn without_traffic(name: &'static str, title: &'static str, workload: Workload) -> Self {
        Self {
            name,
            title,
            members: 0,
            recipients: Recipients::Rooms { rooms: 1, history: false },
            workload,
            servers: Servers::BASIC,
        }
    }

    /// Sets the number of members.
    pub(crate) fn set_members(&mut self, members: u32) {
        self.members = members as usize;
        if matches!(self.workload, Workload::Idle | Workload::Connect | Workload::Storm) {
            let history = matches!(self.workload, Workload::Storm);
            self.recipients = Recipients::Rooms { rooms: self.members.div_ceil(10), history };
        }
    }

    /// Whether the scenario runs only when selected by name, because it needs a long run or many open files.
    pub(crate) fn is_optional(&self) -> bool {
        matches!(self.workload, Workload::Churn { .. } | Workload::Storm)
    }

    /// Whether the channels keep a history, on systems that have one.
    pub(crate) fn has_history(&self) -> bool {
        let (Recipients::Rooms { history, .. } | Recipients::User { history }) = self.recipients;
        history
    }

    /// The same rooms, with one member each.
    pub(crate) fn with_one_member_per_room(&self) -> Self {
        Self { members: self.rooms(), ..self.clone() }
    }

    fn rooms(&self) -> usize {
        match self.recipients {
            Recipients::Rooms { rooms, .. } => rooms,
            Recipients::User { .. } => self.members,
        }
    }

    /// The part of the name before the first hyphen.
    pub(crate) fn family(&self) -> &str {
        self.name.split('-').next().unwrap_or(self.name)
    }

    /// Whether each publication has exactly one recipient.
    pub(crate) fn is_one_to_one(&self) -> bool {
        matches!(self.recipients, Recipients::User { .. })
    }

    /// All members. Each room, and the users, are spread evenly over the nodes.
    pub(crate) fn members(&self) -> Vec<Member> {
        let member = |index: usize| {
            let (room, target_room) = match self.recipients {
                Recipients::Rooms { rooms, .. } => {
                    let room = index / self.members.div_ceil(rooms);
                    (room, room)
                }
                // The adjacent user, who is on another node.
                Recipients::User { .. } => (index, index ^ 1),
            };
            Member {
                user: format!("u{index}"),
                node: index % self.servers.nodes,
                room,
                target_room,
            }
        };
        (0..self.members).map(member).collect()
    }

    /// Returns the member that sends publication `number`: round-robin over the rooms, and over each room's members.
    pub(crate) fn publisher(&self, number: usize) -> usize {
        let rooms = self.rooms();
        let size = self.members / rooms;
        (number % rooms) * size + (number / rooms) % size
    }
}
