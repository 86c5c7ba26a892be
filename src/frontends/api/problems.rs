//! Applies the health rules to the reports of a cluster. `orbweb status`, `orbweb top` and the admin page show the
//! warnings, and `orbweb doctor` the diagnoses.
use serde::{Deserialize, Serialize};

use super::health_rules::RULES;
use super::methods::*;
use super::report::NodeReport;
use orbweb_protocol::ids::NodeName;

/// The urgency of a problem, in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// A flaw in the setup, which only `orbweb doctor` reports.
    Advice,
    /// A transition that ends on its own.
    Info,
    /// The cluster works, but needs attention.
    Warning,
    /// Clients or data are at risk.
    Critical,
}

/// A health rule: its name, its severity and its condition.
pub(super) type Rule = (&'static str, Severity, Condition);

/// The function that finds the problems of a rule.
pub(super) enum Condition {
    /// Judges each report on its own.
    EachNode(fn(&NodeReport) -> Option<Problem>),
    /// Judges all reports. The first is that of the queried node.
    Cluster(fn(&[NodeReport]) -> Vec<Problem>),
}

/// The messages about one violation of a rule.
pub(super) struct Problem {
    warning: Option<String>,
    diagnosis: Option<Diagnosis>,
}

object! {
    /// A problem in one sentence.
    pub HealthWarning, HEALTH_WARNING:
    rule: String = required(Text, "The name of the health rule.");
    severity: Severity = required(Text, "`info`, `warning` or `critical`.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    node: Option<NodeName> = optional(Text, "The node, if the rule judges each node on its own.");
    text: String = required(Text, "The problem, as `orbweb status` or `orbweb top` words it.");
}

/// A problem and its remedy.
#[derive(Debug, PartialEq, Eq)]
pub struct Diagnosis {
    /// The problem.
    pub description: String,
    /// The action that solves it.
    pub remedy: String,
}

/// Returns the warnings of at least this severity, the most severe first.
pub fn warnings(nodes: &[NodeReport], severity_min: Severity) -> Vec<HealthWarning> {
    let mut warnings = Vec::new();
    for (name, severity, condition) in RULES.iter().filter(|(_, it, _)| *it >= severity_min) {
        for (node, problem) in condition.check(nodes) {
            let Some(text) = problem.warning else { continue };
            let rule = (*name).to_owned();
            warnings.push(HealthWarning { rule, severity: *severity, node, text });
        }
    }
    warnings
}

/// Returns the diagnoses of the rule with this name.
pub fn diagnoses(nodes: &[NodeReport], rule: &str) -> Vec<Diagnosis> {
    let selected = RULES.iter().filter(|(name, ..)| *name == rule);
    let problems = selected.flat_map(|(.., condition)| condition.check(nodes));
    problems.filter_map(|(_, problem)| problem.diagnosis).collect()
}

impl Condition {
    fn check(&self, nodes: &[NodeReport]) -> Vec<(Option<NodeName>, Problem)> {
        match self {
            Self::EachNode(find) => {
                let check = |node: &NodeReport| find(node).map(|it| (Some(node.name.clone()), it));
                nodes.iter().filter_map(check).collect()
            }
            Self::Cluster(find) => find(nodes).into_iter().map(|problem| (None, problem)).collect(),
        }
    }
}

impl Problem {
    /// A problem that `orbweb doctor` doesn't report.
    pub(super) fn warning(text: String) -> Self {
        Self { warning: Some(text), diagnosis: None }
    }

    /// A problem that only `orbweb doctor` reports.
    pub(super) fn diagnosis(description: impl Into<String>, remedy: &str) -> Self {
        Self { warning: None, diagnosis: Some(Diagnosis::new(description, remedy)) }
    }

    /// Adds the sentence for the other views.
    pub(super) fn with_warning(self, text: impl Into<Option<String>>) -> Self {
        Self { warning: text.into(), ..self }
    }
}

impl Diagnosis {
    /// Creates a diagnosis.
    pub fn new(description: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { description: description.into(), remedy: remedy.into() }
    }
}

/// Formats a number of slots. Returns `None` for 0.
pub fn format_slots(count: u32) -> Option<String> {
    match count {
        0 => None,
        1 => Some("1 slot".to_owned()),
        count => Some(format!("{count} slots")),
    }
}
