//! Applies the health rules to the reports of a cluster. `orbweb status`, `orbweb doctor`, `orbweb top`, the admin page
//! and the metric `orbweb_findings` all show the resulting list.
use serde::{Deserialize, Serialize};

use super::health_rules::{Condition, Problem, RULES, Rule, faults};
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
    #[serde(default)]
    title: String = required(Text, "The kind of problem, in a few words.");
    description: String = required(Text, "Its cause, and the nodes that have it.");
    remedy: String = required(Text, "The action that solves it.");
    text: String = required(Text, "The finding in one line.");
}

/// Returns the findings of all rules, the most severe first.
pub fn findings(nodes: &[NodeReport]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for Rule { name, severity, topic, title, condition } in RULES {
        for (node, Problem { description, remedy, text }) in condition.check(nodes) {
            findings.push(Finding {
                rule: (*name).to_owned(),
                title: (*title).to_owned(),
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
    for Rule { topic, .. } in RULES {
        if !topics.contains(topic) {
            topics.push(*topic);
        }
    }
    topics
}

/// The list of all rules for the manual, in Markdown.
pub fn manual() -> String {
    let section = |Rule { name, severity, title, condition, .. }: &Rule| {
        let help = match condition {
            Condition::EachNode(_, help) | Condition::Cluster(_, help) => {
                format!("{}\n", help.replace(". ", ".\n"))
            }
            Condition::Faults(cases) => faults::table(cases),
        };
        format!("## {name}\n\n**{title}** ({}).\n{help}\n", severity.as_str())
    };
    RULES.iter().map(section).collect()
}

impl Condition {
    fn check(&self, nodes: &[NodeReport]) -> Vec<(Option<NodeName>, Problem)> {
        let of_cluster =
            |problems: Vec<Problem>| problems.into_iter().map(|it| (None, it)).collect();
        match self {
            Self::EachNode(find, _) => {
                let check = |node: &NodeReport| find(node).map(|it| (Some(node.name.clone()), it));
                nodes.iter().filter_map(check).collect()
            }
            Self::Cluster(find, _) => of_cluster(find(nodes)),
            Self::Faults(cases) => of_cluster(faults::problems(nodes, cases)),
        }
    }
}
