//! One connection's use of a dialect. A client that *resumes* also gets its positions, so that it can recover what it has
//! missed when it subscribes again.
use std::ops::Deref;
use std::sync::Arc;

use super::access::Access;
use super::{Dialect, Progress};
use orbweb_centrifuge::{Push, SubscribeResult};
use orbweb_protocol::ids::{ClientId, Position};

/// A dialect, and what its client has asked for.
#[derive(Debug, Clone)]
pub(crate) struct DialectClient {
    pub(crate) dialect: Arc<dyn Dialect>,
    pub(crate) access: Access,
    /// This connection, and the recent ones of a client that resumes. Empty for any other client.
    own_connections: Vec<ClientId>,
}

impl DialectClient {
    pub(crate) fn new(dialect: Arc<dyn Dialect>) -> Self {
        Self { dialect, access: Access::default(), own_connections: Vec::new() }
    }

    /// Sends the client its positions from now on.
    pub(crate) fn start_resuming(&mut self, client: ClientId, previous: Vec<ClientId>) {
        self.own_connections = previous;
        self.own_connections.push(client);
    }

    pub(crate) fn resumes(&self) -> bool {
        !self.own_connections.is_empty()
    }

    /// Whether a client that resumes has had this connection.
    pub(crate) fn has_had(&self, connection: ClientId) -> bool {
        self.own_connections.contains(&connection)
    }

    /// Encodes a push for this client alone. A `Subscribe` push confirms the subscription.
    pub(crate) fn encode(&self, push: &Push<'_>) -> Vec<u8> {
        match push {
            Push::Subscribe { channel, result } => self.encode_confirmation(channel, result),
            _ if !self.resumes() => self.encode_push(push),
            Push::Publication { publication, .. }
                if self.excluded_client(publication.message).is_some_and(|it| self.has_had(it)) =>
            {
                encode_skipped(&**self, push)
            }
            _ => encode_with_position(&**self, push),
        }
    }

    fn encode_confirmation(&self, channel: &str, result: &SubscribeResult<'_>) -> Vec<u8> {
        if !self.resumes() {
            return self.encode_subscribed(channel, Some(result.publications));
        }

        // A client that has recovered without a publication already has the last one.
        let last = (!result.recovered).then_some(result.publications);
        let mut messages = self.encode_subscribed(channel, last);
        if result.was_recovering && !result.recovered {
            append_line(&mut messages, &self.encode_progress(channel, Progress::Gap));
        }
        if let Some(position) = result.position {
            append_line(&mut messages, &self.encode_position(channel, position));
        }
        messages
    }

    /// Encodes the position of a client that resumes. It includes the entitlement, so clients can't share it.
    pub(crate) fn encode_position(&self, channel: &str, position: Position) -> Vec<u8> {
        self.encode_progress(channel, Progress::At(position, self.access.entitlement()))
    }
}

impl Deref for DialectClient {
    type Target = dyn Dialect;

    fn deref(&self) -> &Self::Target {
        &*self.dialect
    }
}

/// Encodes a push for the clients that resume. The offset precedes its publication: a client that got only the publication
/// before it lost its connection would get it again.
pub(crate) fn encode_with_position(dialect: &dyn Dialect, push: &Push<'_>) -> Vec<u8> {
    match push {
        Push::Publication { channel, publication } if publication.offset > 0 => {
            let mut messages = dialect.encode_progress(channel, Progress::Next(publication.offset));
            append_line(&mut messages, &dialect.encode_push(push));
            messages
        }
        _ => dialect.encode_push(push),
    }
}

/// Encodes what a client that resumes gets instead of a publication that excludes it. Without that, its position would
/// fall behind the history.
pub(crate) fn encode_skipped(dialect: &dyn Dialect, push: &Push<'_>) -> Vec<u8> {
    match push {
        Push::Publication { channel, publication } if publication.offset > 0 => {
            dialect.encode_progress(channel, Progress::Skipped(publication.offset))
        }
        _ => Vec::new(),
    }
}

/// Appends a message as another line, unless it is empty.
pub(crate) fn append_line(messages: &mut Vec<u8>, message: &[u8]) {
    if !messages.is_empty() && !message.is_empty() {
        messages.push(b'\n');
    }
    messages.extend_from_slice(message);
}
