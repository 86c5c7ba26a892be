//! The `overview` method: nodes, warnings and events in one call, for long polling. While nothing happens, the
//! response is delayed briefly and omits the events that the caller already has. Polling is therefore cheap, and new
//! events still arrive immediately.
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64;

use super::{ApiMethod, run};
use crate::Api;
use crate::cluster_query::{ClusterEvent, EVENT};
use crate::error::ApiError;
use crate::params::Params;
use crate::problems::{self, FINDING, Finding, Severity};
use crate::report::{NodeReport, REPORT};
use crate::schema::*;
use orbweb_config::ApiRight::Read;

/// How long a call waits for new events.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) const METHODS: &[ApiMethod] = &[ApiMethod {
    name: "overview",
    right: Read,
    summary: "Combines `status` and `cluster_events`, for long polling.",
    params: &[&[optional(
        "mark",
        Text,
        "The `mark` of the last response. If set, the call waits for new events.",
    )]],
    result: OVERVIEW,
    run: run!(overview),
}];

object! {
    /// Result of `overview`.
    pub(super) OverviewResult, OVERVIEW:
    nodes: Vec<NodeReport> = required(List(&Object(REPORT), UNBOUNDED), "The nodes, as returned by `status`.");
    warnings: Vec<Finding> =
        required(List(&Object(FINDING), UNBOUNDED), "The findings without advice.");
    findings: Vec<Finding> =
        required(List(&Object(FINDING), UNBOUNDED), "The findings of all health rules, the most severe first.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    events: Option<Vec<ClusterEvent>> =
        optional(List(&Object(EVENT), UNBOUNDED), "Omitted if the events haven't changed.");
    mark: String = required(Text, "The cursor for the next call.");
}

/// Identifies the events that a caller has seen. It is the field `mark` in JSON.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Cursor {
    /// The event count of this node.
    local_count: u64,
    /// A hash of the event counts of all nodes.
    cluster_hash: u64,
}

impl Cursor {
    /// Builds the cursor from the node reports. This node's report must come first.
    fn from_reports(nodes: &[NodeReport]) -> Self {
        let counts = nodes.iter().map(|node| (node.incarnation, node.events_noted));
        let all = format!("{:?}", counts.collect::<Vec<_>>());
        let local_count = nodes.first().and_then(|node| node.events_noted).unwrap_or(0);
        Self { local_count, cluster_hash: xxh3_64(all.as_bytes()) }
    }

    /// Parses the cursor of an earlier response, which may have come from another node.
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
                // A draining node waits for calls in flight, so don't delay it.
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
                // Makes the next call fetch the events again.
                cursor.cluster_hash = 0;
            }
            events = Some(result.events);
        }
        let findings = problems::findings(&nodes);
        let warnings =
            findings.iter().filter(|it| it.severity != Severity::Advice).cloned().collect();
        Ok(OverviewResult { nodes, warnings, findings, events, mark: cursor.encode() })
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
