//! `forget_node`: declares that a missing node is gone for good.
use serde::{Deserialize, Serialize};

use super::{ApiMethod, run};
use crate::cluster_query::{ClusterQuery, ForgetResponse, QueryTarget};
use crate::context::NodeContext;
use crate::error::ApiError;
use crate::params::Params;
use crate::schema::*;
use orbweb_config::ApiRight::Manage;
use orbweb_protocol::ids::NodeName;

pub(super) const METHODS: &[ApiMethod] = &[ApiMethod {
    name: "forget_node",
    right: Manage,
    summary: "Removes a missing node that won't return.",
    params: &[&[required("node", Text, "The name of the missing node.")]],
    result: FORGET_RESULT,
    run: run!(context.forget_node),
}];

object! {
    /// Result of `forget_node`.
    pub ForgetResult, FORGET_RESULT:
    running: bool = required(Bool, "Whether the node still runs. Nodes that see it forget nothing.");
    forgotten_by: Vec<String> = required(List(&Text, UNBOUNDED), "Nodes that were missing it.");
    seed_of: Vec<String> = required(List(&Text, UNBOUNDED), "Nodes that keep dialing it, because their `join` lists it.");
    #[serde(default)]
    blocked: bool = required(Bool, "Whether there is no quorum, so that the node still counts as a member.");
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String> = optional(List(&Text, UNBOUNDED), "Nodes that didn't respond.");
}

impl dyn NodeContext {
    async fn forget_node(&self, mut fields: Params<'_>) -> Result<ForgetResult, ApiError> {
        let node: NodeName = fields.required("node")?;
        fields.reject_unknown()?;
        let blocked = self.report().is_blocked();
        let responses = self.query(ClusterQuery::Forget { node }, QueryTarget::All).await;
        let (responses, missing) = responses.parse::<ForgetResponse>();
        let names = |wanted: &[ForgetResponse]| -> Vec<String> {
            let matching = responses.iter().filter(|(_, response)| wanted.contains(response));
            matching.map(|(name, _)| name.to_string()).collect()
        };
        Ok(ForgetResult {
            running: !names(&[ForgetResponse::Running]).is_empty(),
            forgotten_by: names(&[ForgetResponse::Forgotten, ForgetResponse::Seed]),
            seed_of: names(&[ForgetResponse::Seed]),
            blocked,
            missing,
        })
    }
}
