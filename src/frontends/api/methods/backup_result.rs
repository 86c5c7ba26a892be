//! `backup_result`: a scheduled backup runs outside the nodes, so it sends them its result. All nodes get it, because the
//! next run may call another one.
use serde::{Deserialize, Serialize};

use super::{ApiMethod, run};
use crate::cluster_query::{ClusterQuery, QueryTarget};
use crate::context::NodeContext;
use crate::error::ApiError;
use crate::params::Params;
use crate::schema::*;
use orbweb_config::ApiRight::Manage;

/// A longer text is cut off.
const ERROR_BYTES_MAX: usize = 1_024;

pub(super) const METHODS: &[ApiMethod] = &[ApiMethod {
    name: "backup_result",
    right: Manage,
    summary: "Reports a scheduled backup. A failure is a finding until the next success.",
    params: &[&[
        optional("error", Text, "Why it has failed; omitted for a success."),
        optional("every_s", Unsigned, "The seconds between runs: a day if omitted, 0 for no more."),
        optional("started", Bool, "The run has only started."),
    ]],
    result: REPORTED,
    run: run!(context.backup_result),
}];

object! {
    /// Result of `backup_result`.
    pub(super) Reported, REPORTED:
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String> = optional(List(&Text, UNBOUNDED), "Nodes that didn't respond.");
}

impl dyn NodeContext {
    async fn backup_result(&self, mut fields: Params<'_>) -> Result<Reported, ApiError> {
        let mut error: Option<String> = fields.optional("error")?;
        let every_s = fields.optional("every_s")?;
        let has_only_started = fields.optional("started")?.unwrap_or(false);
        fields.reject_unknown()?;
        if let Some(error) = &mut error {
            error.truncate(error.floor_char_boundary(ERROR_BYTES_MAX));
        }

        let query = match has_only_started {
            true => ClusterQuery::BackupStarted { every_s },
            false => ClusterQuery::BackupResult { error, every_s },
        };
        let responses = self.query(query, QueryTarget::All).await;
        let (_, missing) = responses.parse::<bool>();
        Ok(Reported { missing })
    }
}
