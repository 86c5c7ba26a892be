//! `drain`: shuts down the node that receives the call.
use super::{ApiMethod, run};
use crate::drain::{DRAIN_OUTCOME, DrainOutcome, DrainState};
use crate::error::ApiError;
use crate::params::Params;
use orbweb_config::ApiRight::Manage;

pub(super) const METHODS: &[ApiMethod] = &[ApiMethod {
    name: "drain",
    right: Manage,
    summary: "Drains the node that receives the call, and returns when it has left the cluster.",
    params: &[],
    result: DRAIN_OUTCOME,
    run: run!(drain_state.drain),
}];

impl DrainState {
    async fn drain(&self, fields: Params<'_>) -> Result<DrainOutcome, ApiError> {
        fields.reject_unknown()?;
        Ok(self.request().await)
    }
}
