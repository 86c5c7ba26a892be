//! Starts spans for the publications that the state machines are about to order or replicate.
use std::sync::Arc;

use super::{OpenSpan, SpanKind, Tracer};
use orbweb_delivery::event::{Event, RequestKind};
use orbweb_delivery::state_machine::StateMachine;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::message::Message;
use orbweb_protocol::peer::{Change, FanoutMessage, Operation, OperationBody, PeerFrame, Query};

impl Tracer {
    /// Starts a span for each traced publication in an event. End the spans once the state machines have handled it.
    pub fn start_event_spans(&self, event: &Event, machine: &StateMachine) -> Vec<OpenSpan> {
        let Some(state) = &self.0 else { return Vec::new() };
        match event {
            Event::Request(request) => {
                let placement = &machine.ownership().cluster_state().placement;
                let slot = request.channel.slot(state.slots);
                let message = match &request.kind {
                    // If another node is the owner, it creates its own span.
                    _ if placement.preferred_owner(slot) != Some(state.me) => None,
                    RequestKind::Operation(
                        OperationBody::Publish { message, .. }
                        | OperationBody::PublishTransient { message, .. },
                    )
                    | RequestKind::Fanout(message) => Some(message),
                    _ => None,
                };
                let start_span = |message: &Arc<Message>| {
                    self.start_child_span(message, SpanKind::Owner, &request.channel)
                };
                message.and_then(start_span).map(|span| *span).into_iter().collect()
            }
            Event::Frames { frames, .. } => {
                frames.iter().flat_map(|it| self.start_frame_spans(it)).collect()
            }
            _ => Vec::new(),
        }
    }

    fn start_frame_spans(&self, frame: &PeerFrame) -> Vec<OpenSpan> {
        let owner_span = |message: &Message, channel: &Channel| {
            self.start_child_span(message, SpanKind::Owner, channel)
                .map(|span| *span)
                .into_iter()
                .collect()
        };
        match frame {
            PeerFrame::Operation(Operation {
                channel,
                body:
                    OperationBody::Publish { message, .. }
                    | OperationBody::PublishTransient { message, .. },
                ..
            })
            | PeerFrame::Query { channel, query: Query::Fanout(message), .. } => {
                owner_span(message, channel)
            }
            PeerFrame::Reliable(packet) => {
                let spans = packet.messages().iter().flat_map(|message| match message {
                    FanoutMessage::Publish { publication, .. } => {
                        owner_span(&publication.message, &publication.channel)
                    }
                    _ => Vec::new(),
                });
                spans.collect()
            }
            PeerFrame::Replicate { tails } => {
                let changes = tails.iter().flat_map(|tail| &tail.changes);
                let replicated = changes.filter_map(|change| match &**change {
                    Change::Publish { channel, entry, .. } => self.start_child_span(
                        &entry.publication.message,
                        SpanKind::Replicate,
                        channel,
                    ),
                    _ => None,
                });
                replicated.map(|span| *span).collect()
            }
            _ => Vec::new(),
        }
    }
}
