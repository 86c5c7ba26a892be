//! Waits until a cluster has converged: all nodes are ready and agree, and all publications are delivered. Each wait
//! has a deadline, and fails with the condition that is still unmet.
use std::fmt;
use std::time::Duration;

use anyhow::ensure;
use tokio::time::{Instant, sleep};

use super::{Cluster, STATUS_LAG};
use crate::checkers::{agreement, attributes, delivery, presence_queries};
use crate::harness::client::Activity;
use crate::harness::clock::now_ms;
use crate::harness::event_log::RunEvent;
use crate::harness::setup::node_name;

/// How long a cluster may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// The bound of I8: ten gossip intervals plus 5 s.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(6);
/// How long it may take until all publications have reached the clients. A client's last attempt to connect or
/// subscribe may fail late and need a retry.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);
/// How long presence may list a disconnected client: until the first ping after its last activity times out. Presence
/// may also omit a connected client for this long.
const PRESENCE_TIMEOUT: Duration = Duration::from_secs(45);
/// How long a member list may be wrong once the nodes agree: one round of anti-entropy, and a retry.
const MEMBER_LIST_TIMEOUT: Duration = Duration::from_secs(7);
/// The time for several connections of a device, since some of them are too short to receive anything.
const SESSION_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that clients get to query presence and receive the reply.
const QUERY_DELAY: Duration = Duration::from_millis(500);
/// The notes that are logged when the cluster becomes ready and when it agrees.
pub(crate) const READY_NOTE: &str = "all nodes are ready";
pub(crate) const AGREEMENT_NOTE: &str = "all nodes agree";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Cluster {
    /// Waits until all running nodes report that they are ready, and agree.
    pub(crate) async fn wait_until_ready(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let mut not_ready = Vec::new();
            for node in self.running() {
                let reasons = self.node_context(node)?.ready().await.err();
                not_ready.extend(reasons.map(|reasons| (node_name(node), reasons)));
            }
            let disagreement =
                self.check_agreement(false).await.err().map(|error| format!("{error:#}"));
            if not_ready.is_empty() && disagreement.is_none() {
                self.note(READY_NOTE);
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "I8: not ready within {START_TIMEOUT:?}: {not_ready:?}, {disagreement:?}"
            );
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Adds a note to the timeline and the report.
    pub(crate) fn note(&self, note: impl fmt::Display) {
        self.trace.log(&note);
        self.event_log.record(RunEvent::Note(note.to_string()));
    }

    /// Waits until all nodes agree after the faults. Clients may keep publishing.
    pub(crate) async fn wait_for_agreement(&self) -> anyhow::Result<()> {
        self.poll_agreement(false).await
    }

    /// Checks twice, because the slot counts in a node's report may lag behind its view.
    async fn check_agreement(&self, quiescent: bool) -> anyhow::Result<()> {
        self.check_reports(quiescent).await?;
        sleep(STATUS_LAG).await;
        self.check_reports(quiescent).await
    }

    async fn check_reports(&self, quiescent: bool) -> anyhow::Result<()> {
        let owned = self.running().into_iter().map(|node| Ok((node, self.owned_slots(node)?)));
        agreement::check_single_owner(&owned.collect::<anyhow::Result<_>>()?, self.setup.slots)?;
        let mut names: Vec<String> = self.running().into_iter().map(node_name).collect();
        names.sort_unstable();
        for node in self.running() {
            let reports = self.node_context(node)?.cluster().await;
            agreement::check_reports(&node_name(node), &names, &reports, quiescent)?;
        }
        Ok(())
    }

    async fn poll_agreement(&self, quiescent: bool) -> anyhow::Result<()> {
        let deadline = Instant::now() + AGREEMENT_TIMEOUT;
        loop {
            let Err(disagreement) = self.check_agreement(quiescent).await else {
                self.note(AGREEMENT_NOTE);
                return Ok(());
            };
            if Instant::now() >= deadline {
                return Err(disagreement.context(format!("{AGREEMENT_TIMEOUT:?} after the faults")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops publishing, and waits until the clients have received everything that is guaranteed.
    pub(crate) async fn quiesce(&self) -> anyhow::Result<()> {
        self.wait_for_agreement().await?;
        self.set_client_activity(Activity::Idle);
        poll(DELIVERY_TIMEOUT, || delivery::check(&self.history.borrow())).await?;
        if let Some(log) = &self.ephemeral_log {
            poll(DELIVERY_TIMEOUT, || log.borrow().check_delivered()).await?;
            log.borrow().check_coverage()?;
        }
        // Anything that arrives during this wait is a duplicate.
        sleep(Duration::from_secs(1)).await;
        self.poll_agreement(true).await?;
        // A presence query would repair the member lists, so they are checked first.
        let has_ghosts = self.endpoints.has_abandoned_connections();
        let timeout = if has_ghosts { PRESENCE_TIMEOUT } else { MEMBER_LIST_TIMEOUT };
        poll(timeout, || presence_queries::check_member_lists(&self.history.borrow(), &self.setup))
            .await?;
        self.wait_for_presence().await?;
        self.wait_for_sessions().await
    }

    /// Waits until the devices have got everything, and a new page gets nothing.
    async fn wait_for_sessions(&self) -> anyhow::Result<()> {
        let Some(log) = &self.session_log else { return Ok(()) };
        poll(SESSION_TIMEOUT, || log.borrow().check_delivered()).await?;
        let delivered_at = now_ms();
        poll(SESSION_TIMEOUT, || log.borrow().check_confirmed(delivered_at)).await
    }

    /// Waits until presence lists exactly the subscribed clients, and all attributes have their final values.
    async fn wait_for_presence(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + PRESENCE_TIMEOUT;
        for round in 1.. {
            self.history.borrow_mut().clear_query_results();
            self.set_client_activity(Activity::Query(round));
            // A client notices a new round only when it would publish.
            let publish_interval = Duration::from_millis(self.setup.publish_interval_ms);
            sleep(QUERY_DELAY.max(2 * publish_interval)).await;
            let history = self.history.borrow();
            let presence = presence_queries::check(&history, &self.setup);
            match presence.and_then(|()| attributes::check(&history)) {
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(_) => {}
                Ok(()) => break,
            }
        }
        Ok(())
    }
}

/// Repeats a check until it passes. Returns its last error after the timeout.
async fn poll(timeout: Duration, check: impl Fn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let deadline = Instant::now() + timeout;
    loop {
        match check() {
            Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}
