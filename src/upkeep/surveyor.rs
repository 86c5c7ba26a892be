//! Surveys a node for people who look at the cluster: its busiest and largest channels, its slowest clients, and what it
//! refused. Behind each survey comes a pause that is many times as long, however often people ask, and grows with the
//! cluster: together, all nodes spend less than a hundredth of a core on it. While nobody asks, they do nothing.
use std::sync::Arc;
use std::time::{Duration, Instant as Watch};

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::api::question::{
    BusyChannel, CrowdedChannel, HistorySize, NodeSurvey, ProcessConnection, RefusalCount,
    SlowClient,
};
use crate::delivery::survey::{Survey, Tally};
use crate::engine::Visitor;
use crate::gateway::{self, GatewayStats, Search};
use crate::ports::Ports;
use crate::protocol::ids::{NodeName, Slot};
use crate::tasks;
use crate::upkeep::chronicle::Chronicle;

/// How long publications are counted before the first answer.
const FIRST_COUNT: Duration = Duration::from_millis(300);
/// An answer serves everybody who asks within this time.
const FRESH: Duration = Duration::from_secs(2);
/// How much longer than a survey the pause behind it is, at least, for each node of the cluster.
const PAUSE_FACTOR: u32 = 200;
/// Publications are counted for so long after the last question.
const COUNT_ON: Duration = Duration::from_secs(15);
/// Connections of processes in a survey.
const PROCESSES_MAX: usize = 20;

/// See the module.
pub(crate) struct Surveyor {
    pub(crate) node: NodeName,
    pub(crate) visitor: Visitor,
    pub(crate) search: Search,
    pub(crate) gateway: Arc<GatewayStats>,
    pub(crate) chronicle: Arc<Chronicle>,
    pub(crate) ports: Ports,
    pub(crate) last: Mutex<LastSurvey>,
}

/// The last survey.
#[derive(Default)]
pub(crate) struct LastSurvey {
    survey: Option<Arc<NodeSurvey>>,
    /// Until when it serves.
    until: Option<Instant>,
    /// Since when publications are counted.
    counted_since: Option<Instant>,
    asked: Option<Instant>,
}

impl Surveyor {
    /// The survey of now, or one that is still fresh. Callers who ask together share it.
    pub(crate) async fn survey(self: &Arc<Self>) -> Arc<NodeSurvey> {
        let mut last = self.last.lock().await;
        last.asked = Some(Instant::now());
        if let Some(survey) = &last.survey
            && last.until.is_some_and(|until| Instant::now() < until)
        {
            return survey.clone();
        }
        if last.counted_since.is_none() {
            self.count(true).await;
            last.counted_since = Some(Instant::now());
            tasks::errand("survey", self.clone().stop_counting());
            sleep(FIRST_COUNT).await;
        }
        let counted_for = last.counted_since.replace(Instant::now()).map(|since| since.elapsed());
        let (survey, took) = self.look(counted_for.unwrap_or(FIRST_COUNT)).await;
        let nodes = self.visitor.visit(|core, _| core.ownership().outlook().view.len()).await;
        let pause = took * PAUSE_FACTOR * nodes.unwrap_or(1) as u32;
        let survey = Arc::new(survey);
        last.survey = Some(survey.clone());
        last.until = Some(Instant::now() + FRESH.max(pause));
        survey
    }

    async fn count(&self, on: bool) -> Tally {
        let counted = self.visitor.visit(move |core, _| core.count_publications(on)).await;
        counted.flatten().unwrap_or_default()
    }

    /// Stops to count publications when nobody has asked for a while.
    async fn stop_counting(self: Arc<Self>) {
        loop {
            sleep(COUNT_ON / 3).await;
            let mut last = self.last.lock().await;
            if last.asked.is_none_or(|asked| asked.elapsed() >= COUNT_ON) {
                self.count(false).await;
                last.counted_since = None;
                return;
            }
        }
    }

    /// Looks at everything. Also returns how long that kept the threads that serve clients.
    async fn look(&self, counted_for: Duration) -> (NodeSurvey, Duration) {
        let (mut survey, mut took) = (Survey::default(), Duration::ZERO);
        let mut next = Some(Slot(0));
        while let Some(from) = next {
            let mut filled = std::mem::take(&mut survey);
            let looked = self.visitor.visit(move |core, _| {
                let began = Watch::now();
                let next = core.survey(from, &mut filled);
                (filled, next, began.elapsed())
            });
            // The engine ends with the node.
            let Some((filled, further, time)) = looked.await else { break };
            (survey, next, took) = (filled, further, took + time);
        }
        let tally = self.count(true).await;
        let found = (self.search)().await;
        let slow_clients = found.laggards.into_iter().map(|laggard| SlowClient {
            client: laggard.client.to_string(),
            user: laggard.user.to_string(),
            node: self.node.clone(),
            unread_bytes: laggard.unread_bytes,
            stuck: laggard.stuck,
        });
        let began = Watch::now();
        let processes = self.processes();
        took += began.elapsed();
        let told = NodeSurvey {
            busiest: busiest(&tally, counted_for),
            rooms: rooms(&survey),
            histories: histories(&survey),
            slow_clients: slow_clients.collect(),
            refusals: self.refusals(),
            processes,
        };
        (told, took + found.took)
    }

    fn processes(&self) -> Vec<ProcessConnection> {
        let mut rows = self.ports.rows();
        rows.sort_by_key(|row| std::cmp::Reverse(row.commands));
        let busiest = rows.into_iter().take(PROCESSES_MAX).map(|row| ProcessConnection {
            protocol: row.protocol.name().to_owned(),
            node: self.node.clone(),
            address: row.address,
            name: row.name,
            library: row.library,
            key: row.key,
            age_s: row.age.as_secs(),
            commands: row.commands,
            unread_bytes: row.unread_bytes,
        });
        busiest.collect()
    }

    fn refusals(&self) -> Vec<RefusalCount> {
        let lately = self.chronicle.lately();
        let refused = self.gateway.refusals.by_cause().filter(|(_, count)| *count > 0);
        let refused = refused.map(|(cause, count)| RefusalCount {
            cause: cause.to_owned(),
            fault: gateway::Refusals::fault(cause).to_owned(),
            count,
            lately: lately.of(cause, count),
            detail: self.gateway.refusals.detail(cause),
        });
        refused.collect()
    }
}

fn busiest(tally: &Tally, counted_for: Duration) -> Vec<BusyChannel> {
    let ms = counted_for.as_millis().max(1) as u64;
    let greatest = tally.greatest();
    let busiest = greatest.iter().map(|(count, channel, _)| BusyChannel {
        channel: channel.to_string(),
        per_minute: count * 60_000 / ms,
    });
    busiest.collect()
}

fn rooms(survey: &Survey) -> Vec<CrowdedChannel> {
    let rooms = survey.rooms.iter();
    rooms
        .map(|(clients, channel, _)| CrowdedChannel { channel: channel.to_string(), clients })
        .collect()
}

fn histories(survey: &Survey) -> Vec<HistorySize> {
    let histories = survey.histories.iter().map(|(bytes, channel, publications)| HistorySize {
        channel: channel.to_string(),
        publications,
        bytes,
    });
    histories.collect()
}
