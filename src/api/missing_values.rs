//! Slots whose latest values are with missing nodes: how nodes report them, and `give_up_values`, by which an operator
//! lets them go on.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::error::ApiError;
use super::facts::NodeFacts;
use super::fields::Params;
use super::methods::*;
use super::question::{AskedNodes, ClusterQuestion};
use crate::ownership::MissingValues;

pub(super) const METHODS: &[ApiMethod] = &[ApiMethod {
    name: "give_up_values",
    right: Manage,
    does: "Lets all slots that wait for missing replicas go on without their latest values.",
    takes: &[],
    gives: GIVEN_UP,
    run: run!(facts.give_up_values),
}];

object! {
    /// Slots whose latest values are with missing nodes.
    #[derive(Default)]
    pub MissingSlots, MISSING_SLOTS:
    waiting: u32 = need(Count, "Slots whose values are refused until a replica is back.");
    abandoned: u32 = need(Count, "Slots that have gone on without their latest values.");
    nodes: Vec<String> = need(List(&Text, MANY), "The nodes that they wait for: names, or addresses of seeds.");
}

object! {
    /// Result of `give_up_values`.
    pub GivenUpValues, GIVEN_UP:
    slots: MissingSlots = need(Object(MISSING_SLOTS), "What the nodes reported before the call.");
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String> = may(List(&Text, MANY), "Nodes that didn't answer: their slots may still wait.");
}

impl MissingSlots {
    /// The report of one node; `None` if it misses nothing.
    pub fn of(MissingValues { waiting, abandoned, nodes }: MissingValues) -> Option<Self> {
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
    pub fn names(&self) -> String {
        match self.nodes.is_empty() {
            true => "other nodes".to_owned(),
            false => self.nodes.join(", "),
        }
    }
}

impl dyn NodeFacts {
    async fn give_up_values(&self, fields: Params<'_>) -> Result<GivenUpValues, ApiError> {
        fields.no_others()?;
        let answers = self.ask(ClusterQuestion::GiveUpValues, AskedNodes::All).await;
        let (told, missing) = answers.read::<MissingSlots>();
        Ok(GivenUpValues { slots: MissingSlots::sum(told.iter().map(|(_, it)| it)), missing })
    }
}
