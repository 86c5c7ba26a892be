//! Waits until a cluster is well: all nodes are ready, all agree, and everything is delivered. Each wait has
//! an end, and what is still missing then is the failure.
use std::fmt;
use std::time::Duration;

use anyhow::ensure;
use tokio::time::{Instant, sleep};

use super::client::Activity;
use super::event_log::RunEvent;
use super::setup::node_name;
use super::{Cluster, STATUS_LAG};
use crate::checkers::{agreement, attributes, delivery, presence_queries};

/// How long a cluster may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// Ten gossip intervals and 5 s: I8.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(6);
/// How long it may take until everything has reached the clients. Their last attempt to connect or subscribe
/// may fail late and be repeated.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);
/// How long presence may show a client that is gone: until the ping after its last sign of life is
/// unanswered. Also how long it may miss a client that is there.
const PRESENCE_TIMEOUT: Duration = Duration::from_secs(45);
/// How long clients take to ask for presence and get the answer.
const QUERY_DELAY: Duration = Duration::from_millis(500);
/// The notes for when that is so.
pub(crate) const READY_NOTE: &str = "all are ready";
pub(crate) const AGREEMENT_NOTE: &str = "all agree";
/// The time between two looks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Cluster {
    /// Waits until every running node says that it is ready for clients, and all agree.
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

    /// Waits until all nodes agree after the faults. Clients may go on publishing.
    pub(crate) async fn wait_for_agreement(&self) -> anyhow::Result<()> {
        self.poll_agreement(false).await
    }

    /// Asks the nodes twice, because what they report of their slots may be older than what they report of
    /// their views.
    async fn check_agreement(&self, quiescent: bool) -> anyhow::Result<()> {
        agreement::check(self, quiescent).await?;
        sleep(STATUS_LAG).await;
        agreement::check(self, quiescent).await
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

    /// Stops the clients from publishing, and waits until all have what they were promised.
    pub(crate) async fn quiesce(&self) -> anyhow::Result<()> {
        self.wait_for_agreement().await?;
        self.set_client_activity(Activity::Idle);
        let deadline = Instant::now() + DELIVERY_TIMEOUT;
        loop {
            let result = delivery::check(&self.history.borrow());
            match result {
                Ok(()) => break,
                Err(result) if Instant::now() >= deadline => return Err(result),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
        // Anything that comes now is a repetition.
        sleep(Duration::from_secs(1)).await;
        self.poll_agreement(true).await?;
        self.wait_for_presence().await
    }

    /// Waits until presence shows every client where it is, and no other, and attributes have their last
    /// values.
    async fn wait_for_presence(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + PRESENCE_TIMEOUT;
        for round in 1.. {
            self.history.borrow_mut().clear_query_results();
            self.set_client_activity(Activity::Query(round));
            sleep(QUERY_DELAY).await;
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
