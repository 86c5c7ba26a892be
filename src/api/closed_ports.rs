//! `closed_ports`: the nodes that others can't reach from a new UDP port, for `orbweb doctor`. Links between nodes go on
//! where a firewall lets only answers through, and can be made again from one side only.
use serde::{Deserialize, Serialize};

use super::cluster_query::{ClusterQuery, QueryTarget, UnreachablePort};
use super::context::NodeContext;
use super::error::ApiError;
use super::methods::*;
use super::params::Params;

pub(super) const METHODS: &[ApiMethod] = &[ApiMethod {
    name: "closed_ports",
    right: Read,
    summary: "Makes each node try to reach every other from a new UDP port.",
    params: &[],
    result: CLOSED_PORTS,
    run: run!(context.closed_ports),
}];

object! {
    /// Result of `closed_ports`.
    pub ClosedPorts, CLOSED_PORTS:
    closed: Vec<BlockedPath> =
        required(List(&Object(BLOCKED_PATH), UNBOUNDED), "The ways on which nothing gets through.");
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String> = optional(List(&Text, UNBOUNDED), "Nodes that didn't answer.");
}

object! {
    /// A way on which no new packets get through.
    pub BlockedPath, BLOCKED_PATH:
    from: String = required(Text, "The node that has tried.");
    to: String = required(Text, "The node that didn't answer.");
    address: String = required(Text, "Its address for other nodes.");
}

impl dyn NodeContext {
    async fn closed_ports(&self, _: Params<'_>) -> Result<ClosedPorts, ApiError> {
        let (responses, missing) = self.query(ClusterQuery::Ports, QueryTarget::All).await.parse();
        let paths = responses.into_iter().flat_map(|(from, closed): (_, Vec<UnreachablePort>)| {
            closed.into_iter().map(move |UnreachablePort { to, address }| BlockedPath {
                from: from.to_string(),
                to: to.to_string(),
                address,
            })
        });
        Ok(ClosedPorts { closed: paths.collect(), missing })
    }
}
