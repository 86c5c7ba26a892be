//! Publishes the messages of one call. They don't wait for each other, so they share round trips and fsyncs. They start
//! in order, and each channel keeps that order.
use std::collections::BTreeMap;

use super::Api;
use super::concurrency::{CONCURRENCY, run_concurrently};
use super::content::MessageWithKeys;
use super::error::ApiError;
use super::owners::unexpected_reply;
use super::requester::renew_deadline;
use super::results::PublishResult;
use orbweb_delivery::event::{Reply, RequestKind};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::peer::OperationBody;

/// How many publications of one call are in flight at once, and how many bytes. Other callers queue behind these.
const IN_FLIGHT_MAX: usize = 256;
const IN_FLIGHT_BYTES_MAX: usize = 2 << 20;

/// A message and its channels.
pub(super) struct Broadcast {
    /// A name that is invalid has its error here, and fails alone.
    pub(super) channels: Vec<Result<Channel, ApiError>>,
    pub(super) content: MessageWithKeys,
}

/// The results of a broadcast, in the order of its channels.
pub(super) type Outcomes = Vec<Result<PublishResult, ApiError>>;

/// A message for one channel.
struct Publication {
    channel: Result<Channel, ApiError>,
    content: MessageWithKeys,
}

impl Api {
    /// Publishes one message.
    pub(super) async fn publish_one(&self, broadcast: Broadcast) -> Outcomes {
        self.publish_all(vec![broadcast]).await.pop().unwrap_or_default()
    }

    /// Publishes several messages, and returns the results of each.
    pub(super) async fn publish_all(&self, broadcasts: Vec<Broadcast>) -> Vec<Outcomes> {
        let (mut publications, mut spans) = (Vec::new(), Vec::new());
        for Broadcast { channels, mut content } in broadcasts {
            let first = channels.iter().flatten().next();
            let span = first.and_then(|channel| self.start_span(channel, &mut content.message));
            spans.push((span, channels.len()));
            let to_channel = |channel| Publication { channel, content: content.clone() };
            publications.extend(channels.into_iter().map(to_channel));
        }

        let mut results = Vec::with_capacity(publications.len());
        let mut waiting = publications.into_iter();
        while waiting.len() > 0 {
            let (count, concurrency) = next_round(waiting.as_slice());
            let round = waiting.by_ref().take(count).map(|it| self.publish_to(it));
            renew_deadline();
            results.extend(run_concurrently(concurrency, round).await);
        }

        let (mut results, mut all) = (results.into_iter(), Vec::with_capacity(spans.len()));
        for (span, count) in spans {
            let outcomes: Outcomes = results.by_ref().take(count).collect();
            if let Some(span) = span {
                span.end(outcomes.iter().all(Result::is_err));
            }
            all.push(outcomes);
        }
        all
    }

    async fn publish_to(&self, publication: Publication) -> Result<PublishResult, ApiError> {
        let Publication { channel, content: MessageWithKeys { message, keys, skip_history } } =
            publication;
        let channel = channel?;
        let options = self.owners.namespace(&channel)?.options();
        if channel.status_user().is_some() {
            return Err(ApiError::BadRequest(format!(
                "`{channel}` is a user's status channel: nothing can be published to it"
            )));
        }

        let has_history = options.is_stream();
        let is_stored = has_history && !skip_history;
        let key = keys.version.filter(|_| is_stored).or(keys.idempotency);
        // The reply comes from the owner, or from a follower that has delivered the message. The caller's next
        // publication, through any node, is therefore ordered after this one.
        let kind = match key {
            Some(key) if has_history && !is_stored => {
                RequestKind::Operation(OperationBody::PublishTransient { message, key })
            }
            None if !is_stored => RequestKind::Fanout(message),
            key => RequestKind::Operation(OperationBody::Publish { message, key }),
        };

        let started_at = (self.wall_clock)();
        let response = self.owners.requester.request(channel, options, kind).await;
        let elapsed = (self.wall_clock)().saturating_sub(started_at);
        self.metrics.publish_latency.record(u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX));

        let reply = response?;
        // Many large publications take longer than any one request may.
        renew_deadline();
        match reply {
            // The message isn't stored: the owner has recorded only its key.
            Reply::Published { .. } if !is_stored => Ok(PublishResult::new(None, 0)),
            Reply::Published { position, copies } => Ok(PublishResult::new(position, copies)),
            reply => Err(unexpected_reply(&reply)),
        }
    }
}

/// How many of these publications may overlap, and how many of those may be in flight at once. The cluster keeps only
/// requests of one kind in order, so a round ends before a channel's second kind.
fn next_round(publications: &[Publication]) -> (usize, usize) {
    let mut kinds = BTreeMap::new();
    let mut has_same_kind = |Publication { channel, content }: &Publication| {
        let kind = (content.skip_history, content.keys.idempotency.is_some());
        let Ok(channel) = channel else { return true };
        *kinds.entry(channel.clone()).or_insert(kind) == kind
    };
    let count = publications.iter().take_while(|it| has_same_kind(it)).count();

    let largest = publications[..count].iter().map(|it| it.content.message.data.len()).max();
    let fitting = IN_FLIGHT_BYTES_MAX / largest.unwrap_or_default().max(1);
    (count, fitting.clamp(CONCURRENCY, IN_FLIGHT_MAX))
}
