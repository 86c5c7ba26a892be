//! The API's interface to the node that it runs in. The composition root implements the trait.
use std::sync::Arc;

use async_trait::async_trait;
use prometheus_client::registry::Registry;

use super::cluster_query::{ClusterQuery, QueryResponses, QueryTarget};
use super::drain::DrainState;
use super::report::{KeyPlacement, NodeReport};
use orbweb_client::traces::Tracer;
use orbweb_runtime::faults::Faults;

/// Gives access to the current state of a node and its cluster.
#[async_trait]
pub trait NodeContext: Send + Sync + 'static {
    /// Returns `Ok` if the node is ready for clients, or else a short phrase for each reason why it isn't.
    async fn ready(&self) -> Result<(), Vec<String>>;

    /// Returns this node's own report.
    fn report(&self) -> NodeReport;

    /// Returns the report of this node, followed by those of all other nodes known through gossip. A peer that doesn't
    /// respond within about a second is reported as unresponsive (`NodeState::Silent`).
    async fn cluster(&self) -> Vec<NodeReport>;

    /// Returns the slot of a key (a user id or a channel name) and the nodes that are responsible for it.
    async fn locate(&self, key: &str) -> KeyPlacement;

    /// The metrics of this node.
    fn metrics(&self) -> Arc<Registry>;

    /// Sends an operator's query to the given nodes. Peers have about a second to respond. The default implementation
    /// returns no responses.
    async fn query(&self, _query: ClusterQuery, _nodes: QueryTarget) -> QueryResponses {
        QueryResponses::default()
    }

    /// Waits until this node's number of cluster events differs from the given one. The default implementation never
    /// returns.
    async fn wait_for_events(&self, _seen: u64) {
        std::future::pending().await
    }

    /// Returns the node's drain state. The default is one that no task acts on.
    fn drain_state(&self) -> DrainState {
        DrainState::default()
    }

    /// Returns the node's faults. The default is a set that no report reads.
    fn faults(&self) -> Faults {
        Faults::default()
    }

    /// Returns the tracer for publications. The default traces nothing.
    fn tracer(&self) -> Tracer {
        Tracer::default()
    }
}
