//! The last publications of a channel or an inbox, for people.
use serde::Serialize;

use crate::api::channels::unexpected_reply;
use crate::api::error::ApiError;
use crate::api::owners::OwnerClient;
use crate::api::results::{self, Encoded};
use crate::config::Namespace;
use crate::delivery::event::HistoryQuery;
use crate::protocol::channel::Channel;
use crate::protocol::peer::{Query, Response};

/// The publications that are shown.
const PUBLICATIONS_MAX: u32 = 5;
/// Their bytes, unless a single one has more.
const BYTES_MAX: u32 = 64 * 1024;

/// The end of a history.
#[derive(Serialize)]
pub(super) struct HistoryTail {
    /// The offset of the last publication.
    pub(super) offset: u64,
    /// The last publications, the latest first.
    publications: Encoded,
}

impl OwnerClient {
    /// The end of a history; `None` if the channel keeps none.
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
                publications: Encoded(results::publications(publications).into()),
            })),
            response => Err(unexpected_reply(response)),
        }
    }
}
