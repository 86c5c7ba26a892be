//! Closes all clients of a node that stops. A client usually reconnects at once, so its worker handles `onClose` first:
//! otherwise the event could follow the user's next login.
use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::backup::backup_synced;
use super::clients::ClientState;
use super::handover::SuspendedConnection;
use super::last_receipts::LoginEnd;
use super::{EventLoop, EventLoopRef, flush_all, run_turn, wait_until};
use crate::router::Route;
use crate::worker_probes::{PROBE_TIMEOUT, Progress};
use orbweb_config::NodeDownClose;

/// Interval between the batches of clients.
const CLOSE_INTERVAL: Duration = Duration::from_millis(50);
/// How long the node waits for clients that don't read.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the node waits for its backup node to learn that the clients are gone. It allows for one retry.
const BACKUP_SYNC_TIMEOUT: Duration = Duration::from_secs(3);
/// How long PHP processes that have just connected may take to send their command.
const LAST_COMMAND_TIME: Duration = Duration::from_millis(20);
/// How long the node waits for peer gateways to acknowledge the last commands.
const LAST_COMMANDS_TIMEOUT: Duration = Duration::from_millis(250);
/// The WebSocket close code (RFC 6455, section 7.4.1).
const GOING_AWAY: u16 = 1001;

/// Closes the connections of all clients, spread over `period`, or more slowly if workers need longer.
pub(crate) async fn close_all(
    event_loop: EventLoopRef,
    period: Duration,
    done: oneshot::Sender<()>,
) {
    let event_loop = &event_loop;
    let clients: Vec<u32> = run_turn(event_loop, |event_loop| {
        event_loop.clients.is_draining = true;
        event_loop.hand_over_lost_clients();
        event_loop.clients.by_id.keys().copied().collect()
    });
    let steps = (period.as_millis() / CLOSE_INTERVAL.as_millis()).max(1) as usize;
    for batch in clients.chunks(clients.len().div_ceil(steps).max(1)) {
        let workers = run_turn(event_loop, |event_loop| event_loop.detach_clients(batch));
        let have_caught_up = |event_loop: &EventLoop| {
            workers
                .iter()
                .all(|it| event_loop.probes.progress(*it, Instant::now()) != Progress::Busy)
        };
        sleep(CLOSE_INTERVAL).await;
        let _timed_out = timeout(PROBE_TIMEOUT, wait_until(event_loop, have_caught_up)).await;
        run_turn(event_loop, |event_loop| {
            for id in batch {
                event_loop.close_with_reason(*id, GOING_AWAY, "this node leaves");
            }
        });
    }
    let all_closed = wait_until(event_loop, |event_loop| event_loop.clients.by_id.is_empty());
    let _timed_out = timeout(CLOSE_TIMEOUT, all_closed).await;
    run_turn(event_loop, |event_loop| {
        for id in clients {
            event_loop.drop_client(id);
        }
        event_loop.send_buffered_close_events();
    });
    // Workers and the backup node must learn of the last closed clients before this node exits. Otherwise the backup
    // node would send `onClose` a second time.
    flush_all(event_loop);
    let synced = async {
        wait_until(event_loop, |event_loop| event_loop.resumption.unsettled.is_empty()).await;
        backup_synced(event_loop).await;
    };
    let _timed_out = timeout(BACKUP_SYNC_TIMEOUT, synced).await;
    let _sent = done.send(());
}

/// Lets the commands of the PHP processes that are connected reach their clients. A GatewayClient gets no
/// acknowledgement, so it can't repeat them. If the node `restarts`, the connections are suspended.
pub(crate) async fn finish_commands(
    event_loop: EventLoopRef,
    restarts: bool,
    done: oneshot::Sender<Vec<SuspendedConnection>>,
) {
    sleep(LAST_COMMAND_TIME).await;
    flush_all(&event_loop);
    let suspended = if restarts {
        run_turn(&event_loop, EventLoop::suspend_php_connections)
    } else {
        Vec::new()
    };

    run_turn(&event_loop, EventLoop::send_withdrawals);
    let sent = event_loop.borrow().peers.queued_counts();
    let are_acked = wait_until(&event_loop, |event_loop| event_loop.peers.have_acked(&sent));
    let _timed_out = timeout(LAST_COMMANDS_TIMEOUT, are_acked).await;
    let _sent = done.send(suspended);
}

impl EventLoop {
    /// Sends `onClose` for clients whose connections stay open for now, and returns the local workers that got one.
    fn detach_clients(&mut self, clients: &[u32]) -> BTreeSet<u64> {
        let mut workers = BTreeSet::new();
        for &id in clients {
            self.end_login(id, LoginEnd::Drained);
            if self.settings.node_down_close == NodeDownClose::Never {
                self.forget_client(id);
            } else if let Some(Route::Local(connection)) = self.send_close_event(id) {
                workers.insert(connection);
            }
            match self.clients.by_id.get_mut(&id) {
                Some(client) if client.state == ClientState::Handshaking => self.drop_client(id),
                Some(client) if client.is_open() => client.state = ClientState::Detached,
                Some(_) | None => {}
            }
        }
        for connection in &workers {
            self.probe_after_events(*connection);
        }
        workers
    }
}
