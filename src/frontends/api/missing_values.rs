//! Slots whose latest values are stored only on missing nodes: how nodes report them, and `give_up_values`, with which
//! an operator lets these slots resume.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::cluster_query::{ClusterQuery, QueryTarget};
use super::context::NodeContext;
use super::error::ApiError;
use super::methods::*;
use super::params::Params;
use orbweb_ownership::MissingValues;

pub(super) const METHODS: &[ApiMethod] = &[ApiMethod {
    name: "give_up_values",
    right: Manage,
    summary: "Lets all slots that wait for missing replicas resume without their latest values.",
    params: &[],
    result: GIVE_UP_RESULT,
    run: run!(context.give_up_values),
}];

object! {
    /// Slots whose latest values are stored only on missing nodes.
    #[derive(Default)]
    pub MissingSlots, MISSING_SLOTS:
    waiting: u32 = required(Unsigned, "Slots that refuse requests for values until a replica is back.");
    abandoned: u32 = required(Unsigned, "Slots that have resumed without their latest values.");
    nodes: Vec<String> = required(List(&Text, UNBOUNDED), "The awaited nodes: names, or seed addresses.");
}

object! {
    /// Result of `give_up_values`.
    pub GiveUpValuesResult, GIVE_UP_RESULT:
    slots: MissingSlots = required(Object(MISSING_SLOTS), "What the nodes reported before the call.");
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String> = optional(List(&Text, UNBOUNDED), "Nodes that didn't respond: their slots may still wait.");
}

impl MissingSlots {
    /// Returns the report of one node, or `None` if no values are missing.
    pub fn from_missing(
        MissingValues { waiting, abandoned, nodes }: MissingValues,
    ) -> Option<Self> {
        (waiting > 0 || abandoned > 0).then_some(Self { waiting, abandoned, nodes })
    }

    /// Sums the reports of several nodes.
    pub fn sum<'a>(reports: impl Iterator<Item = &'a Self>) -> Self {
        let (mut sum, mut nodes) = (Self::default(), BTreeSet::new());
        for report in reports {
            sum.waiting = sum.waiting.saturating_add(report.waiting);
            sum.abandoned = sum.abandoned.saturating_add(report.abandoned);
            nodes.extend(&report.nodes);
        }
        Self { nodes: nodes.into_iter().cloned().collect(), ..sum }
    }

    /// Lists the missing replicas for use in a message. A slot may also wait for nodes that know its replica set.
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
