//! The facts that the API needs about the node that it runs in. The composition root implements the trait.
use std::sync::Arc;

use async_trait::async_trait;
use prometheus_client::registry::Registry;

use super::cluster_query::{ClusterQuery, QueryResponses, QueryTarget};
use super::drain::DrainState;
use super::report::{KeyPlacement, NodeReport};
use crate::traces::Tracer;

/// Facts of a node and its cluster, fresh at each call.
#[async_trait]
pub trait NodeContext: Send + Sync + 'static {
    /// `Ok` if clients should be sent to this node; else the reasons why not, each a short phrase.
    async fn ready(&self) -> Result<(), Vec<String>>;

    /// This node's report about itself.
    fn report(&self) -> NodeReport;

    /// The reports of this node, and then of every other node that gossip knows. Peers have about a
    /// second to answer; one that doesn't is reported as silent.
    async fn cluster(&self) -> Vec<NodeReport>;

    /// The slot of a key, which is a user id or a channel's name, and the nodes that are responsible for it.
    async fn locate(&self, key: &str) -> KeyPlacement;

    /// The metrics of this node.
    fn metrics(&self) -> Arc<Registry>;

    /// Asks nodes something for a person who looks at the cluster. Peers have about a second to answer. By default,
    /// nobody knows anything.
    async fn query(&self, _query: ClusterQuery, _nodes: QueryTarget) -> QueryResponses {
        QueryResponses::default()
    }

    /// Waits until this node has noted other events than the first `known` ones. By default it never does.
    async fn wait_for_events(&self, _seen: u64) {
        std::future::pending().await
    }

    /// The departure of this node. By default it is one that nobody carries out.
    fn drain_state(&self) -> DrainState {
        DrainState::default()
    }

    /// Follows publications. By default it follows none.
    fn tracer(&self) -> Tracer {
        Tracer::default()
    }
}
