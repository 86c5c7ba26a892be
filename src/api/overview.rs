//! `overview`: the nodes and the events at once, for somebody who keeps looking. While nothing happens, the answer waits a
//! moment, and leaves out events that the caller has. So looking costs little, and news still come at once.
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64;

use super::Api;
use super::cluster_query::{ClusterEvent, EVENT};
use super::error::ApiError;
use super::methods::*;
use super::params::Params;
use super::report::{NodeReport, REPORT};

/// How long the answer waits for news.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) const METHODS: &[ApiMethod] = &[ApiMethod {
    name: "overview",
    right: Read,
    summary: "Tells the same as `status` and `cluster_events`, for callers that keep looking.",
    params: &[&[optional(
        "mark",
        Text,
        "That of the last answer: then the next one waits for news.",
    )]],
    result: OVERVIEW,
    run: run!(overview),
}];

object! {
    /// Result of `overview`.
    pub(super) OverviewResult, OVERVIEW:
    nodes: Vec<NodeReport> = required(List(&Object(REPORT), UNBOUNDED), "As `status` gives them.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    events: Option<Vec<ClusterEvent>> =
        optional(List(&Object(EVENT), UNBOUNDED), "Missing if they are the same as before.");
    mark: String = required(Text, "For the next call.");
}

/// Tells how much a caller has seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Cursor {
    /// How many events this node had noted.
    local_count: u64,
    /// A hash of how many each node had noted.
    cluster_hash: u64,
}

impl Cursor {
    /// The mark of these nodes, of which this one is the first.
    fn from_reports(nodes: &[NodeReport]) -> Self {
        let counts = nodes.iter().map(|node| (node.incarnation, node.events_noted));
        let all = format!("{:?}", counts.collect::<Vec<_>>());
        let local_count = nodes.first().and_then(|node| node.events_noted).unwrap_or(0);
        Self { local_count, cluster_hash: xxh3_64(all.as_bytes()) }
    }

    /// Reads the text of an earlier answer, which may be that of another node.
    fn parse(text: &str) -> Option<Self> {
        let (local_count, cluster_hash) = text.split_once('-')?;
        Some(Self {
            local_count: local_count.parse().ok()?,
            cluster_hash: u64::from_str_radix(cluster_hash, 16).ok()?,
        })
    }

    fn encode(self) -> String {
        format!("{}-{:x}", self.local_count, self.cluster_hash)
    }
}

impl Api {
    async fn overview(&self, mut fields: Params<'_>) -> Result<OverviewResult, ApiError> {
        let cursor: Option<String> = fields.optional("mark")?;
        fields.reject_unknown()?;
        let seen = cursor.as_deref().and_then(Cursor::parse);
        if let Some(seen) = seen {
            tokio::select! {
                _ = timeout(POLL_TIMEOUT, self.context.wait_for_events(seen.local_count)) => {}
                // A node that leaves waits for its callers.
                () = self.drain_state.closing() => {}
            }
        }
        let nodes = self.context.cluster().await;
        let mut cursor = Cursor::from_reports(&nodes);
        let mut events = None;
        if seen.is_none_or(|seen| seen.cluster_hash != cursor.cluster_hash) {
            let result = self.context.cluster_events(Params::default()).await?;
            let missed_events = |node: &NodeReport| {
                node.events_noted.is_some()
                    && result.missing.iter().any(|it| node.name.as_str() == it)
            };
            if nodes.iter().any(missed_events) {
                // The next question asks for them again.
                cursor.cluster_hash = 0;
            }
            events = Some(result.events);
        }
        Ok(OverviewResult { nodes, events, mark: cursor.encode() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_round_trips_and_malformed_ones_are_rejected() {
        let cursor = Cursor { local_count: 7, cluster_hash: u64::MAX };
        assert_eq!(Cursor::parse(&cursor.encode()), Some(cursor));
        assert_eq!(["", "7", "x-1", "7-x"].map(Cursor::parse), [None; 4]);
    }
}
