//! I13 as a GatewayWorker application sees it: a node that is only missing loses no message and no user, and the
//! `onClose` for a client of a failed node does no harm.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use anyhow::ensure;
use orbweb_protocol::ids::Incarnation;

/// A report acts on information of at most this age.
pub(crate) const REPORT_LAG_MS: u64 = 2_100;

/// The circumstances of one `onClose` for a client of a failed node.
pub(crate) struct CloseEvent {
    pub(crate) client: u32,
    /// The node that sent it to a worker.
    pub(crate) sent_by: Incarnation,
    /// Whether that worker is one in which the setting allows it.
    pub(crate) is_allowed_worker: bool,
    /// Since when the reporting node has been in a minority.
    pub(crate) in_minority_since: Option<u64>,
    /// The nodes that the reporting node could ask for users, each since when.
    pub(crate) reachable_since: BTreeMap<Incarnation, u64>,
}

struct Page {
    node: Incarnation,
    user: String,
    logged_in_at: u64,
    /// For each node, the messages that it has sent to the page and that haven't arrived.
    expected: BTreeMap<Incarnation, VecDeque<u64>>,
    /// The nodes that have sent `onClose` for it while it was connected.
    reported_by: Vec<Incarnation>,
}

/// Tracks the pages that are connected, and what the application has done for them.
#[derive(Default)]
pub(crate) struct ApplicationChecker {
    connected: BTreeMap<u32, Page>,
    users: BTreeMap<u32, String>,
    returned_users: BTreeSet<String>,
    reported: BTreeSet<u32>,
    dead: BTreeSet<Incarnation>,
    /// The clients that no fault can keep from being reported, unless their users return.
    due: BTreeSet<u32>,
}

impl ApplicationChecker {
    pub(crate) fn log_in(&mut self, client: u32, node: Incarnation, user: &str, now: u64) {
        let (expected, reported_by) = Default::default();
        self.connected.insert(
            client,
            Page { node, user: user.to_owned(), logged_in_at: now, expected, reported_by },
        );
        self.users.insert(client, user.to_owned());
    }

    pub(crate) fn mark_returned(&mut self, user: &str) {
        self.returned_users.insert(user.to_owned());
    }

    pub(crate) fn disconnect(&mut self, client: u32) {
        self.connected.remove(&client);
    }

    pub(crate) fn mark_dead(&mut self, node: Incarnation) {
        self.dead.insert(node);
        self.connected.retain(|_, page| page.node != node);
    }

    /// The node and the user of a connected client.
    pub(crate) fn page(&self, client: u32) -> Option<(Incarnation, &str)> {
        self.connected.get(&client).map(|page| (page.node, page.user.as_str()))
    }

    /// Records a message, whose number must be higher than all earlier ones.
    pub(crate) fn send(&mut self, from: Incarnation, client: u32, number: u64) {
        if let Some(page) = self.connected.get_mut(&client) {
            page.expected.entry(from).or_default().push_back(number);
        }
    }

    pub(crate) fn check_delivery(
        &mut self,
        from: Incarnation,
        client: u32,
        number: u64,
    ) -> anyhow::Result<()> {
        let next = self
            .connected
            .get_mut(&client)
            .and_then(|page| page.expected.get_mut(&from)?.pop_front());
        ensure!(
            next == Some(number),
            "I13: client {client} got message {number} of {from:?}, and expected {next:?}"
        );
        Ok(())
    }

    /// Sets the clients that must be reported by the end of the run. A further fault cancels that.
    pub(crate) fn expect_reports(&mut self, clients: impl Iterator<Item = u32>) {
        self.due.extend(clients);
    }

    pub(crate) fn cancel_expected_reports(&mut self) {
        self.due.clear();
    }

    pub(crate) fn check_close_event(&mut self, event: &CloseEvent, now: u64) -> anyhow::Result<()> {
        let CloseEvent { client, sent_by, is_allowed_worker, in_minority_since, reachable_since } =
            event;
        let is_known = |since: u64| now - since > REPORT_LAG_MS;
        ensure!(
            is_allowed_worker,
            "I13: `onClose` for client {client} ran in a worker that never saw it"
        );
        ensure!(
            !in_minority_since.is_some_and(is_known),
            "I13: a node in the minority reported client {client}"
        );
        let user = &self.users[client];
        let is_back = self.connected.iter().any(|(id, page)| {
            let is_reachable = reachable_since.get(&page.node).is_some_and(|it| is_known(*it));
            id != client && page.user == *user && is_known(page.logged_in_at) && is_reachable
        });
        ensure!(
            !is_back,
            "I13: `onClose` for client {client} took {user} off the online list after the user's return"
        );
        self.reported.insert(*client);
        if let Some(page) = self.connected.get_mut(client) {
            page.reported_by.push(*sent_by);
        }
        Ok(())
    }

    /// Checks that no connected client has had its `onClose`, unless the node that sent it has died. Call it when no
    /// fault has been active for some seconds.
    pub(crate) fn check_reported_are_closed(&self) -> anyhow::Result<()> {
        for (client, page) in &self.connected {
            ensure!(
                page.reported_by.iter().all(|node| self.dead.contains(node)),
                "I13: client {client} is still connected, though workers got its `onClose`"
            );
        }
        Ok(())
    }

    /// Runs the final check. Call it after the cluster has settled.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        self.check_reported_are_closed()?;
        for (client, page) in &self.connected {
            for (from, missing) in
                page.expected.iter().filter(|(from, _)| !self.dead.contains(from))
            {
                ensure!(
                    missing.is_empty(),
                    "I13: client {client} never got the messages {missing:?} of {from:?}"
                );
            }
        }
        for client in self.due.difference(&self.reported) {
            ensure!(
                self.returned_users.contains(&self.users[client]),
                "I13: no worker got `onClose` for client {client}, whose user didn't return"
            );
        }
        Ok(())
    }
}
