//! Publishes messages from PHP to channels, for all other clients.
use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::text::{exact_text_tag, to_data};
use super::{Bridge, ORIGIN_TAG, inbox};
use crate::frame::{BodyFormat, FRAME_BYTES_MAX};
use crate::request::{PhpMessage, Recipients};
use orbweb_client::mailbox::Busy;
use orbweb_delivery::event::RequestKind;
use orbweb_gateway::Cause;
use orbweb_php::to_json;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::message::Message;
use orbweb_protocol::payload::PayloadError;
use orbweb_protocol::peer::OperationBody;
use orbweb_protocol::time::REQUEST_TIMEOUT_MS_MAX;

/// How many messages for inboxes may wait for the state machines.
const UNSENT_MAX: usize = 65_536;

/// Why a message from PHP wasn't published.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PublishError {
    #[error("the name isn't a valid channel name")]
    InvalidName,
    #[error("the namespace `{0}` isn't configured any more")]
    UnknownNamespace(String),
    #[error("it has {0} bytes, and `message_max` allows {1}")]
    TooLarge(usize, usize),
    #[error("it is neither a string nor an array that can be encoded as JSON")]
    UnsupportedFormat,
    #[error(transparent)]
    Payload(#[from] PayloadError),
    #[error(transparent)]
    Busy(#[from] Busy),
    /// The state machines rejected it.
    #[error("{0}")]
    Rejected(&'static str),
}

impl PublishError {
    /// The cause under which the log and the metrics count it.
    fn cause(&self) -> Cause {
        match self {
            Self::InvalidName | Self::UnknownNamespace(_) => Cause::UnknownChannel,
            Self::TooLarge(..) | Self::UnsupportedFormat | Self::Payload(_) => Cause::Framing,
            Self::Busy(_) | Self::Rejected(_) => Cause::Busy,
        }
    }
}

impl Bridge {
    /// Publishes a message that PHP sent to users or groups. PHP sends it to all nodes, and only one of them publishes
    /// it.
    pub(crate) fn publish(&mut self, recipients: &Recipients, message: PhpMessage<'_>) {
        let mut channels: Vec<Option<Channel>> = match recipients {
            Recipients::Users(_) if !recipients.are_inboxes() => return,
            Recipients::Users(users) => users.iter().map(|user| inbox(user.as_ref())).collect(),
            Recipients::Groups { .. } if self.config.namespace.is_none() => return,
            Recipients::Groups { groups, .. } => {
                groups.iter().map(|group| self.group_channel(group.as_ref())).collect()
            }
            Recipients::One(_) | Recipients::All { .. } | Recipients::Listed(_) => return,
        };
        let is_stored = self.stores_messages && matches!(recipients, Recipients::Users(_));
        if !is_stored {
            channels.retain(|channel| channel.as_ref().is_none_or(|it| self.is_publisher(it)));
        }
        if channels.is_empty() {
            return;
        }

        match php_text(message).and_then(|text| self.to_publication(&text, is_stored)) {
            Ok(message) => {
                for channel in channels {
                    if is_stored && let Some(inbox) = channel {
                        self.store_if_publisher(inbox, message.clone());
                    } else if let Err(error) = self.publish_to(channel, message.clone()) {
                        self.log_error(&error);
                    }
                }
            }
            Err(error) => self.log_error(&error),
        }
    }

    fn store_if_publisher(&mut self, inbox: Channel, message: Arc<Message>) {
        // With a shared address, no other node gets the message from PHP.
        if self.cluster.nodes.values().all(|node| node.address == self.address) {
            return self.store(inbox, message, None);
        }

        if let Some(keyed) = self.takeover.handle_message(
            inbox,
            message,
            &self.cluster,
            self.address,
            Instant::now(),
        ) {
            self.store(keyed.inbox, keyed.message, Some(keyed.key));
        }
    }

    /// PHP gets no result and can't repeat the message, so that outwaits a full queue and a long failover.
    pub(super) fn store(&mut self, inbox: Channel, message: Arc<Message>, key: Option<Arc<str>>) {
        if self.unsent.len() >= UNSENT_MAX {
            return self.log_error(&Busy.into());
        }

        let kind = RequestKind::OperationWithTimeout(
            OperationBody::Publish { message, key },
            REQUEST_TIMEOUT_MS_MAX,
        );
        self.last_request += 1;
        self.unsent.push_back(self.request(
            self.last_request,
            inbox,
            self.config.channels.inbox.options(),
            kind,
        ));
        self.flush_unsent();
    }

    pub(crate) fn log_error(&self, error: &PublishError) {
        self.admission.record_refusal(error.cause(), || {
            format!("a message to a user or group reaches only GatewayWorker clients: {error}")
        });
    }

    /// Whether a message from PHP is within the limits of a publication.
    pub(crate) fn can_publish(&self, text: &[u8]) -> bool {
        publication_data(text, self.config.message_bytes_max).is_ok()
    }

    /// `is_stored`: GatewayWorker clients may get it from an inbox, and need its exact bytes.
    pub(super) fn to_publication(
        &self,
        text: &[u8],
        is_stored: bool,
    ) -> Result<Arc<Message>, PublishError> {
        let data = publication_data(text, self.config.message_bytes_max)?;
        let origin = (ORIGIN_TAG.0.to_owned(), ORIGIN_TAG.1.to_owned());
        let exact = if is_stored { exact_text_tag(text, &data) } else { None };

        let tags = [origin].into_iter().chain(exact).collect();
        let time_ms = u64::try_from((self.wall_clock)().as_millis()).unwrap_or(u64::MAX);
        Ok(Arc::new(Message { data, info: None, tags, time_ms }))
    }

    pub(super) fn publish_to(
        &mut self,
        channel: Option<Channel>,
        message: Arc<Message>,
    ) -> Result<(), PublishError> {
        let channel = channel.ok_or(PublishError::InvalidName)?;
        let namespace = self.config.channels.of(&channel);
        let missing =
            || PublishError::UnknownNamespace(self.config.namespace.clone().unwrap_or_default());
        let options = namespace.ok_or_else(missing)?.options();

        let kind = RequestKind::Operation(OperationBody::Publish { message, key: None });
        let request_number = self.last_request + 1;
        self.try_send(request_number, &channel, options, kind)?;
        self.last_request = request_number;
        Ok(())
    }
}

/// A message from PHP as its clients get it.
fn php_text(PhpMessage { format, body }: PhpMessage<'_>) -> Result<Cow<'_, [u8]>, PublishError> {
    match format {
        BodyFormat::Raw => Ok(body.into()),
        BodyFormat::Serialized => {
            to_json(body, FRAME_BYTES_MAX).map(Cow::Owned).ok_or(PublishError::UnsupportedFormat)
        }
        BodyFormat::Framed => Err(PublishError::UnsupportedFormat),
    }
}

/// Converts such a text into the data of a publication.
fn publication_data(text: &[u8], bytes_max: usize) -> Result<Bytes, PublishError> {
    // JSON escaping can make a message up to six times as large, so the size is checked before and after.
    if text.len() > bytes_max {
        return Err(PublishError::TooLarge(text.len(), bytes_max));
    }
    let data = to_data(text)?;
    match data.len() {
        size if size > bytes_max => Err(PublishError::TooLarge(size, bytes_max)),
        _ => Ok(data),
    }
}
