//! Slots whose latest values are with missing nodes: how nodes report them, and `give_up_values`, by which an operator
//! lets them go on.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::cluster_query::{ClusterQuery, QueryTarget};
use super::context::NodeContext;
use super::error::ApiError;
use super::methods::*;
use super::params::Params;
use crate::ownership::MissingValues;

pub(super) const METHODS: &[ApiMethod] = &[ApiMethod {
    name: "give_up_values",
    right: Manage,
    summary: "Lets all slots that wait for missing replicas go on without their latest values.",
    params: &[],
    result: GIVE_UP_RESULT,
    run: run!(context.give_up_values),
}];

object! {
    /// Slots whose latest values are with missing nodes.
    #[derive(Default)]
    pub MissingSlots, MISSING_SLOTS:
    waiting: u32 = required(Unsigned, "Slots whose values are refused until a replica is back.");
    abandoned: u32 = required(Unsigned, "Slots that have gone on without their latest values.");
    nodes: Vec<String> = required(List(&Text, UNBOUNDED), "The nodes that they wait for: names, or addresses of seeds.");
}

object! {
    /// Result of `give_up_values`.
    pub GiveUpValuesResult, GIVE_UP_RESULT:
    slots: MissingSlots = required(Object(MISSING_SLOTS), "What the nodes reported before the call.");
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String> = optional(List(&Text, UNBOUNDED), "Nodes that didn't answer: their slots may still wait.");
}

impl MissingSlots {
    /// The report of one node; `None` if it misses nothing.
    pub fn from_missing(
        MissingValues { waiting, abandoned, nodes }: MissingValues,
    ) -> Option<Self> {
        (waiting > 0 || abandoned > 0).then_some(Self { waiting, abandoned, nodes })
    }

    /// Adds up the reports of several nodes.
    pub fn sum<'a>(reports: impl Iterator<Item = &'a Self>) -> Self {
        let (mut sum, mut nodes) = (Self::default(), BTreeSet::new());
        for report in reports {
            sum.waiting = sum.waiting.saturating_add(report.waiting);
            sum.abandoned = sum.abandoned.saturating_add(report.abandoned);
            nodes.extend(&report.nodes);
        }
        Self { nodes: nodes.into_iter().cloned().collect(), ..sum }
    }

    /// The missing replicas, for a sentence. A slot may also wait for nodes that know who its replicas are.
    pub fn node_names(&self) -> String {
        match self.nodes.is_empty() {
            true => "other nodes".to_owned(),
            false => self.nodes.join(", "),
        }
    }
}

impl dyn NodeContext {
    async fn give_up_values(&self, fields: Params<'_>) -> Result<GiveUpValuesResult, ApiError> {
        fields.reject_unknown()?;
        let responses = self.query(ClusterQuery::GiveUpValues, QueryTarget::All).await;
        let (reports, missing) = responses.parse::<MissingSlots>();
        Ok(GiveUpValuesResult {
            slots: MissingSlots::sum(reports.iter().map(|(_, it)| it)),
            missing,
        })
    }
}
