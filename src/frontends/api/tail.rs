//! `GET /api/tail?channel=NAME`: streams new publications of a channel as newline-delimited JSON. It is a debugging
//! aid, so nothing is resent: the response of a reader that falls behind is closed.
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
use orbweb_config::ApiRight;
use orbweb_delivery::event::{Delivery, DeliveryBody, Recover, RequestKind};
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::{ClientId, Epoch, StreamEpoch};
use orbweb_protocol::message::Publication;
use orbweb_runtime::tasks::{self, lock};

/// Maximum number of readers per node. One operator needs only a few.
const TAILS_MAX: usize = 64;
/// Maximum number of queued lines per reader. A line has up to about 64 KiB.
const LINES_MAX: usize = 256;
/// After this idle time, an empty line is sent to detect readers that have disconnected.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// The tail readers of a node, by channel.
#[derive(Debug, Default)]
pub(super) struct Tails(Mutex<HashMap<Channel, Vec<TailReader>>>);

#[derive(Debug)]
struct TailReader {
    client: ClientId,
    lines: mpsc::Sender<Bytes>,
}

/// The stream of lines for one reader. Dropping it unsubscribes.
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
    /// Passes a delivery to the readers of its channel. A reader whose queue is full is dropped.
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

    /// Closes all tails. Called when messages were lost and it is unknown which.
    pub(super) fn close_all(&self) {
        lock(&self.0).clear();
    }

    fn register(&self, channel: &Channel, reader: TailReader) -> Result<(), ApiError> {
        let mut tails = lock(&self.0);
        if tails.values().map(Vec::len).sum::<usize>() >= TAILS_MAX {
            return Err(ApiError::LimitExceeded(format!(
                "this node already has the maximum of {TAILS_MAX} `tail` readers"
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
        // The state machines must get this request, or they would keep delivering to a closed tail.
        tasks::spawn_isolated(async move { requester.notify(channel, options, kind).await });
    }
}

/// `GET /api/tail`.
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
            "`{channel}` belongs to a user, who would count as online while you tail it: use `history` instead"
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
