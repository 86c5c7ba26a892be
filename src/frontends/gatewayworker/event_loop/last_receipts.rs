//! Finds out what a client has received when it loses its user or its connection. Its last pong and the stored copies
//! of its last messages may still be on their way, and the user's next login waits for them.
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::lost_clients::RETRY_DELAY;
use super::{Endpoint, EventLoop, EventLoopRef, run_turn};
use crate::inbox_reader::{InboxReader, Received, page_after};
use crate::resume::{Checkpoint, LostClient, Withdrawal};
use orbweb_delivery::event::Reply;
use orbweb_gateway::ws;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::peer::{Query, Response};

/// How long each step may take: the pong, the stored copies, and the receipt.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a login ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LoginEnd {
    /// The client can answer no ping any more.
    Disconnected,
    /// The application has unbound or closed it.
    Dismissed,
    /// This node stops, so another login may continue the client.
    Drained,
}

/// The pongs that confirm all of a client's messages; `None` if none can.
type LastPongs = Option<Vec<oneshot::Receiver<()>>>;

impl EventLoop {
    /// Sends a client its held output, and removes its reader.
    pub(super) fn end_login(&mut self, id: u32, end: LoginEnd) {
        let resumes = self.resumes();
        let Some(client) = self.clients.by_id.get_mut(&id) else { return };
        client.restored = None;
        if let Some(search) = client.search.take() {
            search.abort();
        }

        let checkpoint = Checkpoint { device: client.device, position: None };
        let is_lost = resumes && end == LoginEnd::Drained && client.is_open();
        let backup = is_lost.then(|| client.to_backup(&self.directory, &self.settings));
        let lost = backup.and_then(|backup| self.to_lost(self.local_node, backup, checkpoint));

        // The next login of this device may continue this client, and not a lost tab beside it.
        let user = self.reader(id).map(|reader| reader.user.clone());
        if let Some(user) = user.filter(|_| resumes && end != LoginEnd::Drained) {
            self.withdraw([Withdrawal::unmatched(&user, checkpoint.device)]);
        }

        match (self.bridge.as_mut().and_then(|bridge| bridge.readers.remove(&id)), lost) {
            (Some(reader), lost) => self.close_reader(id, reader, end, lost),
            (None, Some(lost)) => self.keep(lost),
            (None, None) => {}
        }
    }

    fn close_reader(
        &mut self,
        id: u32,
        mut reader: InboxReader,
        end: LoginEnd,
        lost: Option<LostClient>,
    ) {
        reader.stop_holding();
        for frame in reader.output.drain(..) {
            reader.has_gap |= !self.clients.send_frame(id, frame, &mut self.writes);
        }

        if !reader.messages_wait {
            // The operator may turn waiting messages on later.
            if let Some((bridge, position)) = self.bridge.as_mut().zip(reader.receipt.unreported())
            {
                bridge.query(reader.inbox.clone(), Query::Received(position));
            }
        }
        if lost.is_some() || reader.messages_wait && !reader.is_settled() {
            let pongs = self.request_last_pongs(id, &reader, end);
            self.spawn_before_logins(
                reader.user.clone(),
                settle(self.shared(), id, reader, pongs, lost),
            );
        }
    }

    fn request_last_pongs(&mut self, id: u32, reader: &InboxReader, end: LoginEnd) -> LastPongs {
        let count =
            usize::from(reader.receipt.awaits_pong()) + usize::from(reader.receipt.needs_ping());
        if count == 0 {
            return Some(Vec::new());
        } else if end == LoginEnd::Disconnected || reader.has_gap {
            return None;
        }

        let Self { clients, writes, directory, .. } = self;
        if !clients.by_id[&id].listener.framing.is_websocket() {
            clients.flush(id, directory.session(id), writes);
            return (clients.by_id[&id].output.bytes() == 0).then(Vec::new);
        }
        if reader.receipt.needs_ping() && !clients.send_frame(id, ws::EMPTY_PING.into(), writes) {
            return None;
        }

        let (senders, pongs): (Vec<_>, _) = (0..count).map(|_| oneshot::channel()).unzip();
        clients.by_id.get_mut(&id)?.last_pongs.extend(senders);
        Some(pongs)
    }
}

async fn settle(
    event_loop: EventLoopRef,
    id: u32,
    reader: InboxReader,
    pongs: LastPongs,
    lost: Option<LostClient>,
) {
    let all_pongs = async {
        for pong in pongs? {
            pong.await.ok()?;
        }
        Some(())
    };
    let mut received = reader.received(timeout(STEP_TIMEOUT, all_pongs).await == Ok(Some(())));

    run_turn(&event_loop, |event_loop| {
        if let Some(client) = event_loop.clients.by_id.get_mut(&id) {
            // A closing client has stayed connected for this.
            client.last_pongs.retain(|pong| !pong.is_closed());
            event_loop.writes.schedule(Endpoint::Client(id), &mut client.output);
        }
        if let Some(lost) = lost {
            event_loop.keep(LostClient {
                position: received.position,
                seen: received.seen(),
                ..lost
            });
        }
    });

    if !reader.messages_wait {
        return;
    }
    let _timed_out =
        timeout(STEP_TIMEOUT, read_stored_copies(&event_loop, &reader.inbox, &mut received)).await;
    if let Some(position) = received.position.filter(|it| !reader.receipt.is_stored(*it)) {
        let _timed_out =
            timeout(STEP_TIMEOUT, query(&event_loop, &reader.inbox, Query::Received(position)))
                .await;
    }
}

async fn read_stored_copies(event_loop: &EventLoopRef, inbox: &Channel, received: &mut Received) {
    while let Some(position) = received.position_before_seen() {
        match query(event_loop, inbox, page_after(position)).await {
            Response::History { publications, .. } if !publications.is_empty() => {
                received.read(&publications)
            }
            _ => sleep(RETRY_DELAY).await,
        }
    }
}

/// Repeats a query until the inbox's owner answers it.
async fn query(event_loop: &EventLoopRef, inbox: &Channel, query: Query) -> Response {
    loop {
        let reply = run_turn(event_loop, |event_loop| {
            event_loop.bridge.as_mut().expect("it had a reader").query(inbox.clone(), query.clone())
        });
        match reply.await {
            Ok(Reply::Read(response)) => return (*response).clone(),
            Ok(Reply::Failed(_)) | Err(_) => sleep(RETRY_DELAY).await,
            Ok(_) => return Response::Accepted,
        }
    }
}
