//! The list of a channel's local subscribers, for operators. It doesn't need presence, and is built only on demand.
use std::sync::Arc;

use futures_util::future::BoxFuture;

use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::ClientId;

/// Maximum subscribers in a response: enough for a human reader.
pub const LISTED_SUBSCRIBERS_MAX: usize = 50;

/// A client that is subscribed to a channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubscriberInfo {
    /// The connection id.
    pub client: ClientId,
    /// The user id; empty if anonymous.
    pub user: Arc<str>,
}

/// Lists some subscribers of a channel.
pub type SubscriberLister =
    Arc<dyn Fn(Channel) -> BoxFuture<'static, Vec<SubscriberInfo>> + Send + Sync>;
