//! `GET /api/tail?channel=NAME`: what is published to a channel from now on, a line of JSON for each publication. It is
//! for people who look, so nothing is sent again: a reader that falls behind is cut off and told by the end.
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream::unfold;
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::error::ApiError;
use super::{Api, Requester, auth, results};
use crate::config::ApiRight;
use crate::delivery::event::{Delivery, DeliveryBody, Recover, RequestKind};
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::ids::{ClientId, Epoch, StreamEpoch};
use crate::protocol::message::Publication;
use crate::tasks::{self, lock};

/// Maximum number of readers on a node: a person has a few.
const TAILS_MAX: usize = 64;
/// Lines that may wait for one reader, each up to some 64 KiB.
const LINES_MAX: usize = 256;
/// Pause after which an empty line is sent, by which a reader that is gone is noticed.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// The readers of a node.
#[derive(Debug, Default)]
pub(super) struct Tails(Mutex<HashMap<Channel, Vec<TailReader>>>);

#[derive(Debug)]
struct TailReader {
    client: ClientId,
    lines: mpsc::Sender<Bytes>,
}

/// The lines for one reader. The subscription ends with it.
struct Tail {
    requester: Arc<Requester>,
    channel: Channel,
    options: ChannelOptions,
    client: ClientId,
    lines: mpsc::Receiver<Bytes>,
}

#[derive(Deserialize)]
pub(super) struct TailQuery {
    channel: String,
}

impl Tails {
    /// Hands a delivery to the readers of its channel. One without room for it gets nothing more.
    pub(super) fn deliver(&self, delivery: &Delivery) {
        let mut tails = lock(&self.0);
        match &delivery.body {
            DeliveryBody::Publication { message, position, .. } => {
                let Some(readers) = tails.get_mut(&delivery.channel) else { return };
                let no_epoch = StreamEpoch { epoch: Epoch::NONE, index: 0 };
                let (epoch, offset) = position.map_or((no_epoch, 0), |it| (it.epoch, it.offset));
                let publication = Publication { epoch, offset, message: message.clone() };
                let line = Bytes::from(results::publication_line(publication));
                readers.retain(|reader| reader.lines.try_send(line.clone()).is_ok());
            }
            DeliveryBody::StreamLost => drop(tails.remove(&delivery.channel)),
            _ => {}
        }
    }

    /// Ends all, because something was lost and nobody knows what.
    pub(super) fn close_all(&self) {
        lock(&self.0).clear();
    }

    fn register(&self, channel: &Channel, reader: TailReader) -> Result<(), ApiError> {
        let mut tails = lock(&self.0);
        if tails.values().map(Vec::len).sum::<usize>() >= TAILS_MAX {
            return Err(ApiError::LimitExceeded(format!(
                "{TAILS_MAX} readers use `tail` on this node already"
            )));
        }
        tails.entry(channel.clone()).or_default().push(reader);
        Ok(())
    }

    fn unregister(&self, channel: &Channel, client: ClientId) {
        let mut tails = lock(&self.0);
        if let Some(readers) = tails.get_mut(channel) {
            readers.retain(|reader| reader.client != client);
            if readers.is_empty() {
                tails.remove(channel);
            }
        }
    }
}

impl Tail {
    async fn open(
        requester: Arc<Requester>,
        channel: Channel,
        options: ChannelOptions,
    ) -> Result<Self, ApiError> {
        let client = ClientId(rand::random());
        let (sender, lines) = mpsc::channel(LINES_MAX);
        requester.tails.register(&channel, TailReader { client, lines: sender })?;
        let tail = Self { requester, channel, options, client, lines };
        let kind = RequestKind::Subscribe { client, info: None, recover: Recover::No };
        tail.requester.request(tail.channel.clone(), options, kind).await?;
        Ok(tail)
    }
}

impl Drop for Tail {
    fn drop(&mut self) {
        self.requester.tails.unregister(&self.channel, self.client);
        let (requester, channel) = (self.requester.clone(), self.channel.clone());
        let (options, kind) = (self.options, RequestKind::Unsubscribe { client: self.client });
        // The cores must hear it, or they would go on delivering to nobody.
        tasks::spawn_isolated(async move { requester.notify(channel, options, kind).await });
    }
}

/// The route.
pub(super) async fn get(
    State(api): State<Arc<Api>>,
    Query(TailQuery { channel }): Query<TailQuery>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let caller = api.find_key(&uri, &headers)?;
    auth::authorize(caller, "tail", ApiRight::Read)
        .inspect_err(|error| api.refused_callers.log(error))?;
    let (channel, namespace) = api.owners.channel(&channel)?;
    if channel.user().is_some() || channel.status_user().is_some() {
        return Err(ApiError::NotAvailable(format!(
            "`{channel}` belongs to a user, who would count as online while you look: read its `history`"
        )));
    }
    let tail = Tail::open(api.owners.requester.clone(), channel, namespace.options()).await?;
    let drain_state = api.drain_state.clone();
    let lines = unfold((tail, drain_state), |(mut tail, drain_state)| async {
        let line = tokio::select! {
            line = tail.lines.recv() => line?,
            () = sleep(KEEP_ALIVE_INTERVAL) => Bytes::from_static(b"\n"),
            () = drain_state.closing() => return None,
        };
        Some((Ok::<_, std::convert::Infallible>(line), (tail, drain_state)))
    });
    let body = Body::from_stream(lines);
    Ok(([(header::CONTENT_TYPE, "application/x-ndjson")], body).into_response())
}
