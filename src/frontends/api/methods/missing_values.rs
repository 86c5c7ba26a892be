//! `give_up_values`: lets slots resume although their latest values are stored only on unreachable nodes (unclean
//! failover).
use serde::{Deserialize, Serialize};

use super::{ApiMethod, run};
use crate::cluster_query::{ClusterQuery, QueryTarget};
use crate::context::NodeContext;
use crate::error::ApiError;
use crate::params::Params;
use crate::report::{MISSING_SLOTS, MissingSlots};
use crate::schema::*;
use orbweb_config::ApiRight::Manage;

pub(super) const METHODS: &[ApiMethod] = &[ApiMethod {
    name: "give_up_values",
    right: Manage,
    summary: "Lets all slots that wait for missing replicas resume without their latest values.",
    params: &[&[optional(
        "refuse_older_tokens",
        Bool,
        "Keeps refusing the tokens that lost revocations may concern.",
    )]],
    result: GIVE_UP_RESULT,
    run: run!(context.give_up_values),
}];

object! {
    /// Result of `give_up_values`.
    pub GiveUpValuesResult, GIVE_UP_RESULT:
    slots: MissingSlots = required(Object(MISSING_SLOTS), "What the nodes reported before the call.");
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String> = optional(List(&Text, UNBOUNDED), "Nodes that didn't respond: their slots may still wait.");
}

impl dyn NodeContext {
    async fn give_up_values(&self, mut fields: Params<'_>) -> Result<GiveUpValuesResult, ApiError> {
        let query = match fields.optional("refuse_older_tokens")? {
            Some(true) => ClusterQuery::GiveUpOnlyValues,
            Some(false) | None => ClusterQuery::GiveUpValues,
        };
        fields.reject_unknown()?;

        let responses = self.query(query, QueryTarget::All).await;
        let (reports, missing) = responses.parse::<MissingSlots>();
        Ok(GiveUpValuesResult {
            slots: MissingSlots::sum(reports.iter().map(|(_, it)| it)),
            missing,
        })
    }
}
