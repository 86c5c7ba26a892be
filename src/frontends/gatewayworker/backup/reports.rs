//! Decides for which clients of a failed node workers get `onClose`, and when. A PHP gateway that fails causes no
//! `onClose` at all, so the event must not harm code that doesn't expect it.
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddrV4;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::notices::Notices;
use super::{ClientBackup, CloseBatch, ReportMessage, WorkerRef};
use crate::mutant::{Rule, is_disabled};
use crate::roster::{Roster, Standing};
use orbweb_config::NodeDownClose;
use orbweb_protocol::ids::Incarnation;

#[cfg(test)]
mod tests;

/// Maximum number of clients in a batch. A user that returns while a worker handles the batch can overtake it.
const BATCH_LEN: usize = 8;
/// A batch ends once it has this size.
const BATCH_BYTES: usize = 256 * 1024;
/// How long the result of a check stays valid, and how long a response may take.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay before a batch gets another round.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long logins may postpone a report. A busy site always has some.
const LOGIN_WAIT_MAX: Duration = Duration::from_secs(20);
/// How long a report waits for a worker, for example until its node has restarted.
const WORKER_WAIT_MAX: Duration = Duration::from_secs(60);
/// If any worker will do, this many refusals make a report try the next node.
const REFUSALS_PER_NODE: usize = 5;

/// The clients and workers of the local node.
pub trait ReportHost {
    /// Whether a local client has this uid.
    fn has_user(&self, user: &[u8]) -> bool;
    /// Whether a client has connected moments ago.
    fn has_logins(&self) -> bool;
    /// Sends local workers `onClose`, and returns the clients for which it did. `None` if a worker isn't ready yet.
    fn deliver(&mut self, batch: &CloseBatch, roster: &Roster) -> Option<Vec<u32>>;
    /// Closes these clients without `onClose`.
    fn close_reported(&mut self, clients: &[u32]);
}

/// Reports the clients of failed nodes in small batches, and takes part in the reports of other nodes.
///
/// - Right before each batch, all nodes are asked for its users. A user that is connected anywhere is left out.
/// - The report waits while new clients arrive: the users of the failed node are probably returning.
/// - The batch goes to the node at which its worker is connected.
/// - A client is reported at most once. If its node returns, that node closes it.
#[derive(Debug)]
pub struct CloseReports {
    local_node: Incarnation,
    mode: NodeDownClose,
    reports: Vec<Report>,
    last_round: u64,
    /// The rounds whose checks this node has answered recently. It accepts one delivery for each.
    open_rounds: BTreeMap<(Incarnation, u64), Instant>,
    notices: Notices,
    outbox: VecDeque<(Incarnation, ReportMessage)>,
}

/// The unreported clients that one worker has served for a failed node.
#[derive(Debug)]
struct Report {
    node: Incarnation,
    address: SocketAddrV4,
    worker: Option<WorkerRef>,
    /// The clients of the current round, or of the one to repeat.
    batch: Vec<ClientBackup>,
    remaining: Vec<ClientBackup>,
    step: Step,
    /// When the step times out.
    deadline: Instant,
    last_progress: Instant,
    /// When a login first postponed it.
    postponed_at: Option<Instant>,
    refusals: usize,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Waiting,
    Checking { round: u64, target: Incarnation, awaited: BTreeSet<Incarnation> },
    Delivering { round: u64 },
}

impl CloseReports {
    /// `mode` applies to the reports that this node starts.
    pub fn new(local_node: Incarnation, mode: NodeDownClose) -> Self {
        Self {
            local_node,
            mode,
            reports: Vec::new(),
            last_round: 0,
            open_rounds: BTreeMap::new(),
            notices: Notices::default(),
            outbox: VecDeque::new(),
        }
    }

    /// Starts to report the clients of a failed node, which workers reached at `address`.
    pub fn start(
        &mut self,
        node: Incarnation,
        address: SocketAddrV4,
        clients: Vec<ClientBackup>,
        now: Instant,
    ) {
        let mut by_worker = BTreeMap::<_, Vec<_>>::new();
        for client in clients.into_iter().filter(|client| self.may_report(client)) {
            by_worker.entry(client.worker().cloned()).or_default().push(client);
        }
        self.reports.extend(by_worker.into_iter().map(|(worker, remaining)| Report {
            node,
            address,
            worker,
            batch: Vec::new(),
            remaining,
            step: Step::Waiting,
            deadline: now,
            last_progress: now,
            postponed_at: None,
            refusals: 0,
        }));
    }

    /// Advances all reports, and returns the messages for other nodes. Call it several times a second, and after
    /// [`Self::handle`].
    pub fn poll(
        &mut self,
        roster: &Roster,
        host: &mut impl ReportHost,
        now: Instant,
    ) -> Vec<(Incarnation, ReportMessage)> {
        self.open_rounds.retain(|_, since| now - *since < ROUND_TIMEOUT);
        self.reports.retain(|report| report.is_pending(roster, now));
        let cluster = roster.cluster();
        self.outbox.extend(self.notices.poll(roster, now));
        for index in 0..self.reports.len() {
            if now >= self.reports[index].deadline && !cluster.must_not_report() {
                self.start_round(index, roster, now);
            }
        }
        let mut messages = Vec::new();
        while let Some((to, message)) = self.outbox.pop_front() {
            match to == self.local_node {
                true => self.handle(to, message, roster, host, now),
                false => messages.push((to, message)),
            }
        }
        messages
    }

    /// Handles a message from a node.
    pub fn handle(
        &mut self,
        from: Incarnation,
        message: ReportMessage,
        roster: &Roster,
        host: &mut impl ReportHost,
        now: Instant,
    ) {
        match message {
            ReportMessage::Check(round, mut present) => {
                self.open_rounds.insert((from, round), now);
                present.retain(|user| host.has_user(user));
                let has_logins = host.has_logins();
                self.outbox
                    .push_back((from, ReportMessage::Checked { round, present, has_logins }));
            }
            ReportMessage::Checked { round, present, has_logins } => {
                self.handle_checked(from, round, &present, has_logins, now);
            }
            ReportMessage::Deliver(round, batch) => {
                let checked_at = self.open_rounds.remove(&(from, round));
                let is_valid = checked_at.is_some_and(|it| now - it < ROUND_TIMEOUT)
                    && roster.standing(batch.node) != Standing::Live;
                let reported = is_valid.then(|| host.deliver(&batch, roster)).flatten();
                self.outbox.push_back((from, ReportMessage::Delivered(round, reported.is_some())));
                if let Some(clients) = reported.filter(|it| !it.is_empty()) {
                    let notice = ReportMessage::Reported(batch.node, clients);
                    self.outbox
                        .extend(roster.nodes(Standing::Live).map(|(to, _)| (to, notice.clone())));
                }
            }
            ReportMessage::Delivered(round, is_done) => {
                let step = Step::Delivering { round };
                if let Some(report) = self.reports.iter_mut().find(|it| it.step == step) {
                    report.finish_round(is_done, now);
                }
            }
            ReportMessage::Reported(node, clients) if node == self.local_node => {
                if !is_disabled(Rule::CloseReportedClients) {
                    host.close_reported(&clients);
                }
                self.outbox.push_back((from, ReportMessage::Closed(clients)));
            }
            ReportMessage::Reported(node, clients) => self.notices.add(node, &clients, now),
            ReportMessage::Closed(clients) => self.notices.confirm(from, &clients, now),
        }
    }

    fn may_report(&self, client: &ClientBackup) -> bool {
        match self.mode {
            // Without a uid, no node can tell whether the user is back, and `onClose` would announce them as gone.
            NodeDownClose::SameWorker => client.user().is_some(),
            NodeDownClose::AnyWorker => true,
            NodeDownClose::Never => false,
        }
    }

    fn any_worker(&self) -> bool {
        self.mode == NodeDownClose::AnyWorker || is_disabled(Rule::CloseInSameWorker)
    }

    fn start_round(&mut self, index: usize, roster: &Roster, now: Instant) {
        let target = self.target(&self.reports[index], roster);
        let report = &mut self.reports[index];
        if matches!(report.step, Step::Delivering { .. }) {
            // Only the response may be lost, and a second `onClose` would be worse than none.
            report.batch.clear();
        }
        report.step = Step::Waiting;
        report.fill_batch();
        let Some(target) = target.filter(|_| !report.batch.is_empty()) else { return };
        self.last_round += 1;
        let round = self.last_round;
        let users: Vec<Bytes> = report.batch.iter().filter_map(|it| it.user().cloned()).collect();
        // A user may be back at a suspected node, so the round fails until that node answers or has failed.
        let others = roster.nodes(Standing::Suspected).map(|(node, _)| node);
        let awaited: BTreeSet<Incarnation> = others.filter(|node| *node != report.node).collect();
        self.outbox
            .extend(awaited.iter().map(|to| (*to, ReportMessage::Check(round, users.clone()))));
        (report.step, report.deadline) =
            (Step::Checking { round, target, awaited }, now + ROUND_TIMEOUT);
    }

    /// The live node at which a report's worker should be connected.
    fn target(&self, report: &Report, roster: &Roster) -> Option<Incarnation> {
        let nodes = &roster.cluster().nodes;
        if self.any_worker() {
            let from_local = nodes.keys().cycle().skip(nodes.range(..self.local_node).count());
            return from_local
                .copied()
                .nth((report.refusals / REFUSALS_PER_NODE).checked_rem(nodes.len())?);
        }
        match report.worker.as_ref()? {
            WorkerRef::AtPeer(peer) => nodes.contains_key(peer).then_some(*peer),
            // With an address for each node, each worker is connected to all of them.
            WorkerRef::Named(_) if nodes.get(&self.local_node)?.address != report.address => {
                Some(self.local_node)
            }
            WorkerRef::Named(_) => {
                roster.successor(report.node).filter(|_| roster.has_exited(report.node))
            }
        }
    }

    fn handle_checked(
        &mut self,
        from: Incarnation,
        checked: u64,
        present: &[Bytes],
        has_logins: bool,
        now: Instant,
    ) {
        let any_worker = self.any_worker();
        for report in &mut self.reports {
            let Step::Checking { round, target, awaited } = &mut report.step else { continue };
            if *round != checked || now >= report.deadline {
                continue;
            }
            awaited.remove(&from);
            let (round, target, is_last) = (*round, *target, awaited.is_empty());
            if !is_disabled(Rule::SkipReturnedUsers) {
                report
                    .batch
                    .retain(|client| client.user().is_none_or(|user| !present.contains(user)));
            }
            if report.batch.is_empty() {
                report.finish_round(true, now);
            } else if has_logins && report.may_wait_for_logins(now) {
                (report.step, report.deadline) = (Step::Waiting, now + RETRY_DELAY);
            } else if is_last {
                let Report { node, address, .. } = *report;
                let batch = CloseBatch { node, address, any_worker, clients: report.batch.clone() };
                self.outbox.push_back((target, ReportMessage::Deliver(round, batch)));
                (report.step, report.deadline) = (Step::Delivering { round }, now + ROUND_TIMEOUT);
            }
        }
    }
}

impl Report {
    /// Whether it has clients left, their node is still missing, and their worker may still come.
    fn is_pending(&self, roster: &Roster, now: Instant) -> bool {
        !(self.batch.is_empty() && self.remaining.is_empty())
            && roster.standing(self.node) != Standing::Live
            && now - self.last_progress < WORKER_WAIT_MAX
    }

    fn fill_batch(&mut self) {
        let mut bytes: usize = self.batch.iter().map(ClientBackup::bytes).sum();
        while self.batch.len() < BATCH_LEN
            && bytes < BATCH_BYTES
            && let Some(client) = self.remaining.pop()
        {
            bytes += client.bytes();
            self.batch.push(client);
        }
    }

    fn may_wait_for_logins(&mut self, now: Instant) -> bool {
        self.batch.iter().any(|client| client.user().is_some())
            && now - *self.postponed_at.get_or_insert(now) < LOGIN_WAIT_MAX
            && !is_disabled(Rule::WaitForLogins)
    }

    fn finish_round(&mut self, is_done: bool, now: Instant) {
        self.step = Step::Waiting;
        if is_done {
            self.batch.clear();
            self.refusals -= self.refusals % REFUSALS_PER_NODE;
            (self.deadline, self.last_progress) = (now, now);
        } else {
            self.refusals += 1;
            self.deadline = now + RETRY_DELAY;
        }
    }
}
