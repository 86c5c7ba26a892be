//! Answers the questions that people ask about the cluster, for this node and for others that pass them on.
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::neighbours::Neighbours;
use crate::api::question::{ClusterQuestion, NodeKnowledge, SubscribedClient, UserIncident};
use crate::api::{Departure, DepartureStage, MissingSlots};
use crate::delivery::event::Event;
use crate::engine::Visitor;
use crate::gateway::{Attendance, GatewayStats};
use crate::mailbox::CoreSender;
use crate::memory::{Memory, MemoryPart};
use crate::ports::{PortProtocol, Ports};
use crate::protocol::channel::Channel;
use crate::protocol::ids::NodeName;
use crate::upkeep::chronicle::Chronicle;
use crate::upkeep::missing_values;
use crate::upkeep::surveyor::Surveyor;
use crate::upkeep::token_keys::PublishedKeys;

/// Longest question in bytes: two names, in which each character may be escaped.
const QUESTION_BYTES_MAX: usize = 8 * 1024;
/// The answer to a question that this version doesn't know.
const UNKNOWN: &[u8] = b"null";

/// See the module.
pub(super) struct Informant {
    pub(super) node: NodeName,
    pub(super) core: CoreSender,
    pub(super) visitor: Visitor,
    pub(super) gateway: Arc<GatewayStats>,
    pub(super) attendance: Attendance,
    pub(super) neighbours: Neighbours,
    pub(super) surveyor: Arc<Surveyor>,
    pub(super) chronicle: Arc<Chronicle>,
    pub(super) departure: Departure,
    pub(super) memory: Memory,
    pub(super) ports: Ports,
    pub(super) published: Arc<PublishedKeys>,
}

impl Informant {
    /// Bytes that all parts of the node take.
    pub(super) fn memory_bytes(&self) -> u64 {
        MemoryPart::ALL.iter().map(|part| self.memory.used_by(*part)).sum()
    }

    /// The connections of processes, by protocol.
    pub(super) fn processes(&self) -> BTreeMap<String, u64> {
        let count = |it: PortProtocol| (it.name().to_owned(), self.ports.connections(it));
        self.ports.protocols().map(count).collect()
    }

    /// This node's own knowledge of a user and a channel.
    async fn known(&self, user: &str, channel: Option<&str>) -> NodeKnowledge {
        let incidents =
            self.gateway.refusals.incidents(user).into_iter().map(|incident| UserIncident {
                ms_ago: u64::try_from(incident.ago.as_millis()).unwrap_or(u64::MAX),
                times: incident.times,
                text: incident.text,
            });
        let mut known = NodeKnowledge { incidents: incidents.collect(), subscribers: Vec::new() };
        if let Some(channel) = channel.and_then(|channel| Channel::parse(channel).ok()) {
            let here = (self.attendance)(channel).await.into_iter().map(|it| SubscribedClient {
                user: it.user.to_string(),
                client: it.client.to_string(),
                node: self.node.clone(),
            });
            known.subscribers.extend(here);
        }
        known
    }

    /// Lets the slots go on that wait for missing replicas, and returns them. `None` if the cores have ended.
    async fn give_up_values(&self) -> Option<MissingSlots> {
        let missing = self.visitor.visit(|core, _| core.ownership().missing_values()).await?;
        // Without the event, a claim that begins just now keeps waiting for its answers.
        let Some(slots) = MissingSlots::of(missing) else { return Some(MissingSlots::default()) };
        self.core.push(Event::GiveUpValues).await.ok()?;
        missing_values::log_given_up(&slots);
        Some(slots)
    }

    /// The answer in JSON to a question in JSON.
    pub(super) async fn answer(&self, question: &[u8]) -> Bytes {
        let short = question.get(..question.len().min(QUESTION_BYTES_MAX));
        let question = short.and_then(|question| serde_json::from_slice(question).ok());
        let answer = match question {
            Some(ClusterQuestion::Survey) => serde_json::to_vec(&*self.surveyor.survey().await),
            Some(ClusterQuestion::Events) => serde_json::to_vec(&self.chronicle.events()),
            Some(ClusterQuestion::About { user, channel }) => {
                serde_json::to_vec(&self.known(&user, channel.as_deref()).await)
            }
            Some(ClusterQuestion::Ports) => serde_json::to_vec(&self.neighbours.closed().await),
            Some(ClusterQuestion::TokenKeys) => self.published.told(),
            Some(ClusterQuestion::Leave) => {
                self.departure.reach(DepartureStage::Asked);
                serde_json::to_vec(&true)
            }
            Some(ClusterQuestion::GiveUpValues) => serde_json::to_vec(&self.give_up_values().await),
            None => Ok(UNKNOWN.to_vec()),
        };
        answer.unwrap_or_else(|_| UNKNOWN.to_vec()).into()
    }
}
