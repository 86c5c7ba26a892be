//! The latest publications of a channel or an inbox, as shown by `find`.
use serde::Serialize;

use crate::encode;
use crate::error::ApiError;
use crate::owners::{OwnerClient, unexpected_reply};
use crate::results::Encoded;
use orbweb_config::Namespace;
use orbweb_delivery::event::HistoryQuery;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::peer::{Query, Response};

/// Maximum number of publications shown.
const PUBLICATIONS_MAX: u32 = 5;
/// Maximum total size of the publications, unless a single one is larger.
const BYTES_MAX: u32 = 64 * 1024;

#[derive(Serialize)]
pub(super) struct HistoryTail {
    /// The offset of the last publication.
    pub(super) offset: u64,
    /// The latest publications, newest first.
    publications: Encoded,
}

impl OwnerClient {
    /// Returns the tail of a channel's history, or `None` if the channel has no history.
    pub(super) async fn history_tail(
        &self,
        channel: Channel,
        options: &Namespace,
    ) -> Result<Option<HistoryTail>, ApiError> {
        if !options.options().is_stream() {
            return Ok(None);
        }
        let query =
            HistoryQuery { limit: PUBLICATIONS_MAX, since: None, reverse: true, bytes: BYTES_MAX };
        match &*self.read(channel, options.options(), Query::History(query)).await? {
            Response::History { publications, position } => Ok(Some(HistoryTail {
                offset: position.offset,
                publications: Encoded(encode::publications(publications).into()),
            })),
            response => Err(unexpected_reply(response)),
        }
    }
}
