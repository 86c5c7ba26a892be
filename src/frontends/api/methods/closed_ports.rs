//! The `closed_ports` method for `orbweb doctor`: finds nodes that others can't reach from a new UDP port. If a
//! firewall lets only replies through, existing links keep working, but only one side can re-establish them.
use serde::{Deserialize, Serialize};

use super::{ApiMethod, run};
use crate::cluster_query::{ClusterQuery, QueryTarget, UnreachablePort};
use crate::context::NodeContext;
use crate::error::ApiError;
use crate::params::Params;
use crate::schema::*;
use orbweb_config::ApiRight::Read;

pub(super) const METHODS: &[ApiMethod] = &[ApiMethod {
    name: "closed_ports",
    right: Read,
    summary: "Makes each node probe every other node from a new UDP port.",
    params: &[],
    result: CLOSED_PORTS,
    run: run!(context.closed_ports),
}];

object! {
    /// Result of `closed_ports`.
    pub ClosedPorts, CLOSED_PORTS:
    closed: Vec<BlockedPath> =
        required(List(&Object(BLOCKED_PATH), UNBOUNDED), "The paths that are blocked.");
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String> = optional(List(&Text, UNBOUNDED), "Nodes that didn't respond.");
}

object! {
    /// A network path that drops the packets of new connections.
    pub BlockedPath, BLOCKED_PATH:
    from: String = required(Text, "The node that sent the probe.");
    to: String = required(Text, "The node that didn't respond.");
    address: String = required(Text, "The link address of that node.");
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
