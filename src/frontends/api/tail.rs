//! `GET /api/tail?channel=NAME`: streams new publications of a channel as newline-delimited JSON. It is a debugging
//! aid, so nothing is resent: the response of a reader that falls behind is closed.
use std::sync::Arc;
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
use super::tail_readers::TailReader;
use super::{Api, Requester, auth};
use orbweb_config::ApiRight;
use orbweb_delivery::event::{Recover, RequestKind};
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::ClientId;
use orbweb_runtime::tasks;

/// Maximum number of queued lines per reader. A line has up to about 64 KiB.
const LINES_MAX: usize = 256;
/// After this idle time, an empty line is sent to detect readers that have disconnected.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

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
