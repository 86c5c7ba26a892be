//! Applies the health rules to the reports of a cluster. `orbweb status`, `orbweb top` and the admin page show the
//! warnings, and `orbweb doctor` and the admin page the diagnoses.
use serde::{Deserialize, Serialize};

use super::health_rules::{Condition, Problem, RULES, Rule};
pub use super::health_rules::{Diagnosis, Severity, format_slots};
use super::report::NodeReport;
use super::schema::*;
use orbweb_protocol::ids::NodeName;

object! {
    /// A problem in one sentence.
    pub HealthWarning, HEALTH_WARNING:
    rule: String = required(Text, "The name of the health rule.");
    severity: Severity = required(Text, "`info`, `warning` or `critical`.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    node: Option<NodeName> = optional(Text, "The node, if the rule judges each node on its own.");
    text: String = required(Text, "The problem, as `orbweb status` or `orbweb top` words it.");
}

object! {
    /// A problem as `orbweb doctor` reports it.
    pub Finding, FINDING:
    rule: String = required(Text, "The name of the health rule.");
    severity: Severity = required(Text, "`advice`, `warning` or `critical`.");
    description: String = required(Text, "The problem.");
    remedy: String = required(Text, "The action that solves it.");
}

/// Returns the diagnoses of all rules, the most severe first.
pub fn findings(nodes: &[NodeReport]) -> Vec<Finding> {
    let of_rule =
        |(rule, severity, _): &Rule| {
            let (rule, severity) = (*rule, *severity);
            diagnoses(nodes, rule).into_iter().map(move |Diagnosis { description, remedy }| {
                Finding { rule: rule.to_owned(), severity, description, remedy }
            })
        };
    RULES.iter().flat_map(of_rule).collect()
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
