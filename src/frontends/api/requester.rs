//! Sends the API's requests to the state machines, and completes them as replies arrive in the API's mailbox. A request
//! never waits for queue capacity: a busy node refuses it.
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task_local;
use tokio::time::{Instant, timeout_at};

use super::error::ApiError;
use super::tail_readers::Tails;
use orbweb_client::mailbox::{EngineSender, SHARD_MAILBOX_LEN, ShardMessage, ShardReceiver};
use orbweb_delivery::event::{Event, Reply, Request, RequestId, RequestKind, ShardId};
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_runtime::pending_calls::PendingCalls;

/// Maximum number of pending requests.
pub const PENDING_MAX: usize = 16_384;
const _: () = assert!(PENDING_MAX <= SHARD_MAILBOX_LEN, "the mailbox must fit all replies");
/// The reply timeout: longer than a slot failover, shorter than the usual timeout of callers.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
task_local! {
    /// The deadline for all replies to one API call, regardless of how many users or channels it names.
    static DEADLINE: Cell<Instant>;
}
/// Maximum number of replies that are received from the mailbox at once.
const RECV_BATCH_LEN: usize = 256;

/// Runs one API call. Its requests share a deadline of [`REPLY_TIMEOUT`], which [`renew_deadline`] may extend.
pub(super) async fn with_deadline<F: Future>(call: F) -> F::Output {
    DEADLINE.scope(Cell::new(Instant::now() + REPLY_TIMEOUT), call).await
}

/// Gives the current call its full time again, because it makes progress.
pub(super) fn renew_deadline() {
    let _outside_a_call =
        DEADLINE.try_with(|deadline| deadline.set(Instant::now() + REPLY_TIMEOUT));
}

/// The API's request-reply client for the state machines.
#[derive(Debug)]
pub struct Requester {
    engine: EngineSender,
    /// The id of the mailbox to which the engine sends the replies.
    shard: ShardId,
    pending: PendingCalls<oneshot::Sender<Reply>>,
    /// The readers of `/api/tail`.
    pub(super) tails: Tails,
}

impl Requester {
    /// Creates a requester that sends as `shard`. Pass that shard's mailbox to [`Requester::read_replies`].
    pub fn new(engine: EngineSender, shard: ShardId) -> Self {
        let pending = PendingCalls::with_sequential_ids(PENDING_MAX);
        Self { engine, shard, pending, tails: Tails::default() }
    }

    /// Sends a request and waits for the reply, for at most [`REPLY_TIMEOUT`]. A failure reply is returned as an error.
    pub async fn request(
        &self,
        channel: Channel,
        options: ChannelOptions,
        kind: RequestKind,
    ) -> Result<Reply, ApiError> {
        let deadline = DEADLINE.try_with(Cell::get);
        let deadline = deadline.unwrap_or_else(|_| Instant::now() + REPLY_TIMEOUT);
        if deadline <= Instant::now() {
            return Err(ApiError::Timeout);
        }
        let (caller, reply) = oneshot::channel();
        let call = self.pending.register(caller).ok_or(ApiError::Busy)?;
        let id = RequestId { shard: self.shard, number: call.id() };
        let event = Event::Request(Request { id, channel, options, kind });
        self.engine.try_push(event).map_err(|_| ApiError::Busy)?;
        match timeout_at(deadline, reply).await {
            Ok(Ok(Reply::Failed(code))) => Err(ApiError::Refused(code)),
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(_)) | Err(_) => Err(ApiError::Timeout),
        }
    }

    /// Sends a request that has no reply. Waits until the queue has capacity.
    pub(super) async fn notify(
        &self,
        channel: Channel,
        options: ChannelOptions,
        kind: RequestKind,
    ) {
        let id = RequestId { shard: self.shard, number: 0 };
        // If the engine has stopped, the request doesn't matter.
        let _closed =
            self.engine.push(Event::Request(Request { id, channel, options, kind })).await;
    }

    /// Completes requests until all senders of the mailbox are dropped. Only one task runs this.
    pub async fn read_replies(self: Arc<Self>, mut mailbox: ShardReceiver) {
        let mut messages = Vec::with_capacity(RECV_BATCH_LEN);
        while mailbox.recv_many(&mut messages, RECV_BATCH_LEN).await > 0 {
            for message in messages.drain(..) {
                let (number, reply) = match message {
                    ShardMessage::Reply { number, reply } => (number, reply),
                    ShardMessage::Deliver(delivery) => {
                        self.tails.deliver(&delivery);
                        continue;
                    }
                    // Barriers, which confirm that earlier deliveries were handled, go only to gateway shards.
                    ShardMessage::Barrier { .. } => continue,
                };
                self.pending.callers().complete(number, reply);
            }
            if mailbox.take_overflowed() {
                // Some replies were dropped, and it is unknown which, so all pending requests fail.
                let lost = self.pending.callers().fail_all();
                self.tails.close_all();
                tracing::warn!(requests = lost, "api.replies.lost");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_client::mailbox::ShardSender;
    use orbweb_protocol::codes::ErrorCode;
    use orbweb_protocol::peer::Query;

    fn channel() -> Channel {
        Channel::parse("news").expect("a short name")
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_without_a_reply_times_out_and_is_removed() {
        let (engine, _events) = EngineSender::channel();
        let requester = Requester::new(engine, ShardId(9));
        let result = requester
            .request(channel(), ChannelOptions::default(), RequestKind::Read(Query::Presence))
            .await;
        assert_eq!(result, Err(ApiError::Timeout));
        assert_eq!(requester.pending.callers().fail_all(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_makes_progress_outlasts_its_first_deadline() {
        let (engine, _events) = EngineSender::channel();
        let (requester, started_at) = (Requester::new(engine, ShardId(9)), Instant::now());
        let result = with_deadline(async {
            tokio::time::sleep(REPLY_TIMEOUT).await;
            renew_deadline();
            let kind = RequestKind::Read(Query::Presence);
            requester.request(channel(), ChannelOptions::default(), kind).await
        });
        assert_eq!(
            (result.await, started_at.elapsed()),
            (Err(ApiError::Timeout), 2 * REPLY_TIMEOUT)
        );
    }

    #[tokio::test]
    async fn replies_are_matched_to_their_requests() {
        let (engine, mut events) = EngineSender::channel();
        let (replies, mailbox) = ShardSender::channel();
        let requester = Arc::new(Requester::new(engine, ShardId(9)));
        let reader = tokio::spawn(requester.clone().read_replies(mailbox));
        let engine = async move {
            for reply in
                [Reply::Published { position: None, copies: 0 }, Reply::Failed(ErrorCode::Internal)]
            {
                let Some(Event::Request(request)) = events.recv().await else {
                    panic!("no request")
                };
                assert_eq!(request.id.shard, ShardId(9));
                replies.push(ShardMessage::Reply { number: request.id.number, reply });
            }
        };
        let send_request = || {
            requester.request(
                channel(),
                ChannelOptions::default(),
                RequestKind::Read(Query::Presence),
            )
        };
        let ((), first, second) = tokio::join!(engine, send_request(), send_request());
        assert_eq!(first, Ok(Reply::Published { position: None, copies: 0 }));
        assert_eq!(second, Err(ApiError::Refused(ErrorCode::Internal)));
        reader.await.expect("the task exits when its senders are dropped");
        assert_eq!(requester.pending.callers().fail_all(), 0);
    }

    #[tokio::test]
    async fn a_node_whose_engine_has_stopped_is_busy() {
        let (engine, events) = EngineSender::channel();
        drop(events);
        let requester = Requester::new(engine, ShardId(9));
        let result = requester
            .request(channel(), ChannelOptions::default(), RequestKind::Read(Query::Presence))
            .await;
        assert_eq!((result, requester.pending.callers().fail_all()), (Err(ApiError::Busy), 0));
    }
}
