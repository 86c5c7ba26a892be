//! A workload for channels whose histories are removed repeatedly, and in which some publications skip the history.
use std::sync::Arc;

use rand::Rng;

use orbweb_delivery::event::RequestKind;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::message::Message;
use orbweb_protocol::peer::OperationBody;

use super::clients::PendingRequest;
use super::{SimEvent, World};

/// The number of such channels.
const CHANNELS: u32 = 3;
/// Publications to other channels per step of this workload, and steps per removal and per publication that skips the
/// history.
const STEP_EVERY: u64 = 3;
const REMOVE_EVERY: u32 = 6;

impl World {
    /// Publishes to one of the channels, with or without history, or removes its history.
    pub(super) fn step_removals(&mut self) -> anyhow::Result<()> {
        self.schedule(SimEvent::RemovalStep, self.config.publish_interval_ms * STEP_EVERY);
        let Some(node) = self.random_up_node() else { return Ok(()) };
        let channel = Channel::parse(&format!("r{}", self.rng.random_range(0..CHANNELS)))?;
        match self.rng.random_range(0..REMOVE_EVERY) {
            0 => {}
            1 => return self.publish_skip_history(node, channel),
            _ => {
                self.clients.removals.begin_publish(
                    &channel,
                    self.clients.channels.sent + 1,
                    self.now,
                );
                return self.publish_on(node, channel, false);
            }
        }
        let number = self.clients.removals.begin_removal(&channel, self.now);
        let pending = PendingRequest::RemoveHistory { channel: channel.clone(), number };
        self.send_request(
            node,
            channel,
            RequestKind::Operation(OperationBody::RemoveHistory),
            Some(pending),
        )
    }

    fn publish_skip_history(&mut self, node: Incarnation, channel: Channel) -> anyhow::Result<()> {
        let payload = self.next_payload(node);
        let text = payload.to_string();
        let message = Arc::new(Message { data: text.clone().into(), ..Message::default() });
        let pending = PendingRequest::PublishSkipHistory { channel: channel.clone(), payload };
        let kind =
            RequestKind::Operation(OperationBody::PublishTransient { message, key: text.into() });
        self.send_request(node, channel, kind, Some(pending))
    }
}
