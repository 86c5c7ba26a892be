//! The `timeline` method: each node's measurements of the last hour, for the graphs of the admin page.
use serde::{Deserialize, Serialize};

use super::{ApiMethod, run};
use crate::cluster_query::{ClusterQuery, QueryTarget};
use crate::context::NodeContext;
use crate::error::ApiError;
use crate::params::Params;
use crate::schema::*;
use orbweb_config::ApiRight::Read;
use orbweb_protocol::ids::NodeName;

pub(super) const METHODS: &[ApiMethod] = &[ApiMethod {
    name: "timeline",
    right: Read,
    summary: "Returns the clients, messages, memory and latency of each node during the last hour.",
    params: &[&[optional(
        "since_ms",
        Unsigned,
        "Omits the samples before this time, in Unix milliseconds.",
    )]],
    result: TIMELINE,
    run: run!(context.timeline),
}];

object! {
    /// Result of `timeline`.
    pub(super) Timeline, TIMELINE:
    nodes: Vec<NodeTimeline> = required(List(&Object(NODE_TIMELINE), UNBOUNDED), "The nodes that have responded.");
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String> = optional(List(&Text, UNBOUNDED), "Nodes that didn't respond, or are too old.");
}

object! {
    /// The measurements of one node since it started.
    pub NodeTimeline, NODE_TIMELINE:
    node: NodeName = required(Text, "The node name.");
    samples: Vec<Sample> = required(List(&Object(SAMPLE), UNBOUNDED), "Oldest first. The last one may still change.");
}

object! {
    /// The measurements of ten seconds.
    #[derive(Copy, Default)]
    pub Sample, SAMPLE:
    time_ms: u64 = required(Unsigned, "The start of the period by the node's clock, in Unix milliseconds.");
    clients: u64 = required(Unsigned, "The highest number of client connections.");
    messages_per_s: u64 = required(Unsigned, "Messages sent to clients per second.");
    memory_bytes: u64 = required(Unsigned, "The highest memory usage.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    latency_us: Option<u64> =
        optional(Unsigned, "The delivery latency (p99), rounded up to a bucket of the metric. Absent without deliveries.");
}

impl dyn NodeContext {
    async fn timeline(&self, mut fields: Params<'_>) -> Result<Timeline, ApiError> {
        let since_ms = fields.optional("since_ms")?.unwrap_or(0);
        fields.reject_unknown()?;
        let responses = self.query(ClusterQuery::Timeline { since_ms }, QueryTarget::All).await;
        let (nodes, missing) = responses.parse();
        Ok(Timeline { nodes: nodes.into_iter().map(|(_, timeline)| timeline).collect(), missing })
    }
}
