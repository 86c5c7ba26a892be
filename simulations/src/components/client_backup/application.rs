//! The application of the `closings` scenario: its users log in and get messages, and its workers get `onClose`. Each
//! machine has one worker, which outlives the node.
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};

use anyhow::ensure;
use bytes::Buf as _;
use orbweb_config::NodeDownClose;
use orbweb_gatewayworker::Roster;
use orbweb_gatewayworker::backup::{
    ClientBackup, ClientBindings, CloseBatch, ReportHost, ReportMessage, WorkerRef,
};
use orbweb_protocol::ids::Incarnation;
use rand::Rng;
use rand::seq::IteratorRandom as _;

use super::SUSPECT_AFTER_MS;
use super::process::Message;
use super::{BackupWorld, SETTLE_MS};
use crate::checkers::php_application::CloseEvent;

/// Mean interval between two messages of a worker.
const MESSAGE_INTERVAL_MS: u64 = 100;
/// Workers stop sending this long before the end of a run, so that everything can arrive.
const QUIET_MS: u64 = 10_000;

/// The local side of a node's close reports. The world applies what they did afterwards.
struct Host<'a> {
    clients: &'a BTreeMap<u32, ClientBackup>,
    /// The clients for which its worker got `onClose`, each with its node.
    reported: Vec<(Incarnation, u32)>,
    closed: Vec<u32>,
}

impl ReportHost for Host<'_> {
    fn has_user(&self, user: &[u8]) -> bool {
        self.clients.values().any(|client| client.user().is_some_and(|it| it == user))
    }

    fn has_logins(&self) -> bool {
        // Clients connect all the time. Without the wait, more reports overlap with the return of users.
        false
    }

    fn deliver(&mut self, batch: &CloseBatch, _: &Roster) -> Option<Vec<u32>> {
        self.reported.extend(batch.clients.iter().map(|client| (batch.node, client.id)));
        Some(batch.clients.iter().map(|client| client.id).collect())
    }

    fn close_reported(&mut self, clients: &[u32]) {
        self.closed.extend(clients.iter().filter(|id| self.clients.contains_key(id)));
    }
}

impl BackupWorld {
    /// Clients connect, disconnect and change their sessions.
    pub(super) fn churn_clients(&mut self, id: Incarnation) {
        let roll = self.rng.random_range(0..100);
        let Some(process) = self.processes.get_mut(&id) else { return };
        let oldest = process.clients.values_mut().next();
        match (roll, oldest) {
            (0..3, _) if !process.is_leaving => {
                self.last_id += 1;
                self.log_in(id, &format!("user{}", self.last_id));
            }
            // A leaving node closes its clients soon.
            (_, Some(client)) if process.is_leaving || roll < 5 => {
                let client = client.id;
                self.disconnect(id, client);
            }
            (5..8, Some(client)) => {
                client.session = self.now.to_be_bytes().to_vec().into();
                process.sender.mark_dirty(client.id);
            }
            _ => {}
        }
    }

    pub(super) fn log_in_again(&mut self, user: &str) {
        let serving =
            self.processes.values().filter(|it| !it.is_leaving && it.paused_until <= self.now);
        if let Some(node) = serving.map(|it| it.id).choose(&mut self.rng) {
            self.application.mark_returned(user);
            self.log_in(node, user);
        }
    }

    fn log_in(&mut self, node: Incarnation, user: &str) {
        let Some(process) = self.processes.get_mut(&node) else { return };
        let (id, from) =
            (process.routing.connect(user), SocketAddrV4::new(Ipv4Addr::LOCALHOST, 5).into());
        let worker = Some(WorkerRef::Named(format!("App:{}", self.machines[&node])));
        let bindings =
            ClientBindings { user: Some(user.to_owned().into()), worker, groups: Vec::new() };
        process
            .clients
            .insert(id, ClientBackup { id, port: 8282, from, session: "".into(), bindings });
        process.sender.mark_dirty(id);
        self.checker.record_connect(id, node, self.now);
        self.application.log_in(id, node, user, self.now);
    }

    fn disconnect(&mut self, node: Incarnation, client: u32) {
        let Some(process) = self.processes.get_mut(&node) else { return };
        process.clients.remove(&client);
        process.routing.disconnect(client);
        process.sender.mark_dirty(client);
        self.checker.record_close(client, self.now);
        self.application.disconnect(client);
    }

    /// Now and then, a worker calls `isUidOnline` and `sendToUid` for a client of another node. Once it has found a user
    /// online, it relies on both.
    pub(super) fn send_to_user(&mut self, id: Incarnation) -> anyhow::Result<()> {
        let is_quiet = self.now > self.config.fault_phase_ms + SETTLE_MS - QUIET_MS;
        if is_quiet || !self.config.shared_address || !self.occurs_every(MESSAGE_INTERVAL_MS) {
            return Ok(());
        }
        let others = self.processes.values().filter(|it| it.id != id && !it.is_leaving);
        let client = others.flat_map(|it| it.clients.keys().copied()).choose(&mut self.rng);
        let page = client.and_then(|client| Some((client, self.application.page(client)?)));
        let Some(((client, (node, user)), process)) = page.zip(self.processes.get_mut(&id)) else {
            return Ok(());
        };
        let is_online = process.routing.queried_peers(user).contains(&node);
        if is_online {
            process.contacts.insert(client);
        } else if !process.contacts.contains(&client) {
            return Ok(());
        }
        let missing_ms = process.missing_since.get(&node).map(|since| self.now - since);
        ensure!(
            is_online || missing_ms.is_some_and(|it| it > SUSPECT_AFTER_MS),
            "I13: {user} counts as offline at {id:?}, though {node:?} has been missing only for {missing_ms:?} ms"
        );
        self.last_id += 1;
        let message = [&client.to_be_bytes()[..], &self.last_id.to_be_bytes()].concat();
        process.routing.send_to_user(user, &message);
        self.application.send(id, client, self.last_id);
        self.outcome.mark("message for a missing node", missing_ms.is_some().into());
        Ok(())
    }

    pub(super) fn deliver_commands(
        &mut self,
        from: Incarnation,
        to: Incarnation,
        packet: &[u8],
    ) -> anyhow::Result<()> {
        let now = self.instant();
        let Some(process) = self.processes.get_mut(&to) else { return Ok(()) };
        for (client, mut message) in process.routing.handle_packet(from, packet, now) {
            // As with GatewayWorker, a late message may also reach the user's next client.
            if message.get_u32() == client {
                self.application.check_delivery(from, client, message.get_u64())?;
            }
        }
        Ok(())
    }

    /// Advances a node's roster and reports, and sends its packets.
    pub(super) fn run_timers(&mut self, id: Incarnation) -> anyhow::Result<()> {
        let now = self.instant();
        let Some(process) = self.processes.get_mut(&id) else { return Ok(()) };
        if process.roster.poll(now) {
            process.routing.set_roster(&process.roster, process.address, now);
        }
        for (to, packet) in process.routing.due_packets(now) {
            self.send(id, to, Message::Commands(packet));
        }
        self.run_reports(id, None)
    }

    /// A backup node has won the vote on a failed node.
    pub(super) fn start_report(
        &mut self,
        id: Incarnation,
        failed: Incarnation,
        address: SocketAddrV4,
        clients: Vec<ClientBackup>,
    ) -> anyhow::Result<()> {
        let (now, is_alive) = (self.instant(), self.processes.contains_key(&failed));
        let Some(process) = self.processes.get_mut(&id) else { return Ok(()) };
        let missing_ms = process.missing_since.get(&failed).map_or(0, |since| self.now - since);
        if is_alive && missing_ms > SUSPECT_AFTER_MS {
            self.checker.mark_suspected(failed);
        }
        for client in &clients {
            self.checker.check_close_event(id, client.id, self.now)?;
        }
        let is_calm = self.config.loss_percent + self.config.delay_percent == 0
            && self.disturbed_until < self.now - missing_ms;
        if is_calm && !is_alive && !process.is_leaving {
            self.application.expect_reports(clients.iter().map(|client| client.id));
        }
        process.reports.start(failed, address, clients, now);
        Ok(())
    }

    /// Lets a node handle a message about a report, if there is one, and advance its reports.
    pub(super) fn run_reports(
        &mut self,
        id: Incarnation,
        received: Option<(Incarnation, ReportMessage)>,
    ) -> anyhow::Result<()> {
        let now = self.instant();
        let Some(process) = self.processes.get_mut(&id) else { return Ok(()) };
        let mut host = Host { clients: &process.clients, reported: Vec::new(), closed: Vec::new() };
        let mut reporters = Vec::new();
        if let Some((from, message)) = received {
            process.reports.handle(from, message, &process.roster, &mut host, now);
            reporters.resize(host.reported.len(), from);
        }
        let messages = process.reports.poll(&process.roster, &mut host, now);
        let Host { reported, closed, .. } = host;
        reporters.resize(reported.len(), id);
        for (reporter, (failed, client)) in reporters.into_iter().zip(reported) {
            self.check_close_event(id, reporter, failed, client)?;
        }
        for client in closed {
            self.outcome.mark("client closed after its node returned", 1);
            self.disconnect(id, client);
        }
        for (to, message) in messages {
            self.send(id, to, Message::Report(message));
        }
        Ok(())
    }

    fn check_close_event(
        &mut self,
        sent_by: Incarnation,
        reporter: Incarnation,
        failed: Incarnation,
        client: u32,
    ) -> anyhow::Result<()> {
        self.log(format_args!(
            "{sent_by:?} sends a worker `onClose` for client {client} of {failed:?}"
        ));
        self.outcome.mark("onClose sent to a worker", 1);
        // With an address for each node, every node reaches the client's worker.
        let is_own_worker =
            !self.config.shared_address || self.machines[&sent_by] == self.machines[&failed];
        let reporter = self.processes.get(&reporter);
        let event = CloseEvent {
            client,
            sent_by,
            is_allowed_worker: is_own_worker
                || self.config.node_down_close == NodeDownClose::AnyWorker,
            in_minority_since: reporter.and_then(|it| it.in_minority_since),
            reachable_since: reporter.map(|it| it.reachable_since(self.now)).unwrap_or_default(),
        };
        self.application.check_close_event(&event, self.now)
    }
}
