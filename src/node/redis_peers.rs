//! Lets the Redis port query the other nodes.
use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use orbweb_api::NodeContext;
use orbweb_api::cluster_query::{ClusterQuery, QueryTarget};
use orbweb_protocol::ids::NodeName;
use orbweb_redis::RedisPeers;

pub(super) struct ClusterPeers {
    pub(super) node: NodeName,
    pub(super) context: Arc<dyn NodeContext>,
}

impl RedisPeers for ClusterPeers {
    fn named_clients(&self) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async {
            let (lists, _) =
                self.context.query(ClusterQuery::RedisClients, QueryTarget::All).await.parse();
            lists.into_iter().filter(|(node, _)| *node != self.node).map(|(_, list)| list).collect()
        })
    }

    fn kill_scripts(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            let (results, _) = self
                .context
                .query(ClusterQuery::KillScripts, QueryTarget::All)
                .await
                .parse::<bool>();
            results.iter().any(|(_, had_script)| *had_script)
        })
    }
}

impl fmt::Debug for ClusterPeers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the peers of {}", self.node)
    }
}
