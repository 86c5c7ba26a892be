//! Applies the health rules to the reports of a cluster. `orbweb status`, `orbweb doctor`, `orbweb top`, the admin page
//! and the metric `orbweb_findings` all show the resulting list.
use serde::{Deserialize, Serialize};

use super::health_rules::{Condition, Problem, RULES};
pub use super::health_rules::{Severity, Topic, format_slots};
use super::report::NodeReport;
use super::schema::*;
use orbweb_protocol::ids::NodeName;

object! {
    /// One violation of a health rule.
    pub Finding, FINDING:
    rule: String = required(Text, "The name of the health rule.");
    severity: Severity = required(Text, "`info`, `advice`, `warning` or `critical`.");
    topic: String = required(Text, "The check of `orbweb doctor` that it belongs to.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    node: Option<NodeName> = optional(Text, "The node, if the rule judges each node on its own.");
    description: String = required(Text, "The problem.");
    remedy: String = required(Text, "The action that solves it.");
    text: String = required(Text, "The finding in one line.");
}

impl Finding {
    /// The word that precedes its line.
    pub fn label(&self) -> &'static str {
        match self.severity {
            // A single node may be intended, so it raises no alert. But its data has no replica.
            Severity::Info if self.rule != "standalone" => "info",
            Severity::Advice => "advice",
            Severity::Info | Severity::Warning | Severity::Critical => "warning",
        }
    }
}

/// Returns the findings of all rules, the most severe first.
pub fn findings(nodes: &[NodeReport]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (rule, severity, topic, condition) in RULES {
        for (node, Problem { description, remedy, text }) in condition.check(nodes) {
            findings.push(Finding {
                rule: (*rule).to_owned(),
                severity: *severity,
                topic: topic.name.to_owned(),
                node,
                description,
                remedy,
                text,
            });
        }
    }
    findings
}

/// The topics of all rules.
pub fn topics() -> Vec<Topic> {
    let mut topics = Vec::new();
    for (_, _, topic, _) in RULES {
        if !topics.contains(topic) {
            topics.push(*topic);
        }
    }
    topics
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
