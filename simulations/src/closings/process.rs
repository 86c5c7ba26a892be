//! A process that serves clients of GatewayWorker: it keeps another one informed, and is the keeper of others.
use std::collections::BTreeMap;
use std::net::SocketAddrV4;

use orbweb::gatewayworker::Cluster;
use orbweb::gatewayworker::keeping::{Keeper, KeptClient, Report, Telling};
use orbweb::protocol::ids::Incarnation;

/// How long a node waits for an answer.
const ANSWER_MS: u64 = 1_000;
/// Pause before a letter that wasn't taken is written anew.
const RETRY_MS: u64 = 100;

/// The content of a letter.
#[derive(Debug, Clone)]
pub(super) enum Content {
    Report(Report),
    /// Asks whether the sender may tell of a dead node, with its turn.
    Died(Incarnation, u64),
    /// The answer to the letter of that number.
    Answer(u64, bool),
}

/// A report that waits for its answer.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sent {
    pub(super) number: u64,
    pub(super) to: Incarnation,
    pub(super) at: u64,
    /// Whether the receiver then knows all clients.
    pub(super) whole: bool,
}

/// See the module.
pub(super) struct Process {
    pub(super) id: Incarnation,
    pub(super) address: SocketAddrV4,
    pub(super) clients: BTreeMap<u32, KeptClient>,
    pub(super) telling: Telling,
    pub(super) keeper: Keeper,
    /// The nodes as it sees them.
    pub(super) view: Cluster,
    /// Until then it is paused.
    pub(super) stopped_until: u64,
    /// When the pause began. Between two pauses, others may not have heard of it.
    pub(super) silent_since: u64,
    pub(super) leaves: bool,
    /// The report that is on its way. There is only one at a time.
    pub(super) reported: Option<Sent>,
    report_at: u64,
    /// Nodes that were asked, each about a dead one, by the number of the letter.
    pub(super) asked: BTreeMap<u64, (Incarnation, Incarnation)>,
}

impl Process {
    pub(super) fn new(id: Incarnation, address: SocketAddrV4) -> Self {
        Self {
            id,
            address,
            clients: BTreeMap::new(),
            telling: Telling::default(),
            keeper: Keeper::default(),
            view: Cluster::default(),
            stopped_until: 0,
            silent_since: 0,
            leaves: false,
            reported: None,
            report_at: 0,
            asked: BTreeMap::new(),
        }
    }

    /// The next report, if it is time for one.
    pub(super) fn report(&mut self, now: u64) -> Option<(Incarnation, Report)> {
        if let Some(late) = self.reported.take_if(|sent| now >= sent.at + ANSWER_MS) {
            self.refused(late.to, now);
        }
        if self.reported.is_some() || now < self.report_at {
            return None;
        }
        let Self { telling, clients, view, .. } = self;
        telling.set_cluster(view, self.id, clients.keys().copied());
        telling.next(self.address, |client| clients.get(&client).cloned())
    }

    fn refused(&mut self, by: Incarnation, now: u64) {
        self.telling.answered(by, false, self.clients.keys().copied());
        self.report_at = now + RETRY_MS;
    }

    /// Takes an answer. Returns the node that now knows all clients, as they were at that time.
    pub(super) fn answered(
        &mut self,
        number: u64,
        yes: bool,
        now: u64,
    ) -> Option<(Incarnation, u64)> {
        if let Some((by, dead)) = self.asked.remove(&number) {
            self.keeper.answered(by, dead, yes);
        }
        let sent = self.reported.take_if(|sent| sent.number == number)?;
        if !yes {
            self.refused(sent.to, now);
            return None;
        }
        self.telling.answered(sent.to, true, self.clients.keys().copied());
        sent.whole.then_some((sent.to, sent.at))
    }
}
