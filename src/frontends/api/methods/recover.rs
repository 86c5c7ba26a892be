//! `recover_cluster`: makes the live nodes the whole cluster, after a quorum is lost for good.
use serde::{Deserialize, Serialize};

use super::{ApiMethod, run};
use crate::cluster_query::{ClusterQuery, QueryTarget};
use crate::context::NodeContext;
use crate::error::ApiError;
use crate::params::Params;
use crate::report::NodeReport;
use crate::schema::*;
use orbweb_config::ApiRight::Manage;

pub(super) const METHODS: &[ApiMethod] = &[ApiMethod {
    name: "recover_cluster",
    right: Manage,
    summary: "Makes the live nodes the whole cluster, if they can't serve without the missing ones.",
    params: &[],
    result: RECOVER_RESULT,
    run: run!(context.recover_cluster),
}];

object! {
    /// Result of `recover_cluster`.
    pub RecoverResult, RECOVER_RESULT:
    members: Vec<String> = required(List(&Text, UNBOUNDED), "The new members. Empty if the cluster needed no recovery.");
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String> = optional(List(&Text, UNBOUNDED), "Live nodes that didn't respond.");
}

impl RecoverResult {
    /// Whether a cluster with these nodes can't serve without a recovery.
    pub fn is_needed(nodes: &[NodeReport]) -> bool {
        nodes.iter().any(NodeReport::is_blocked) && !nodes.iter().any(NodeReport::serves_values)
    }
}

impl dyn NodeContext {
    async fn recover_cluster(&self, fields: Params<'_>) -> Result<RecoverResult, ApiError> {
        fields.reject_unknown()?;
        if !RecoverResult::is_needed(&self.cluster().await) {
            return Ok(RecoverResult { members: Vec::new(), missing: Vec::new() });
        }
        let (responses, missing) =
            self.query(ClusterQuery::Recover, QueryTarget::All).await.parse::<bool>();
        Ok(RecoverResult {
            members: responses.iter().map(|(name, _)| name.to_string()).collect(),
            missing,
        })
    }
}
