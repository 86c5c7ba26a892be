//! Blocking pops. A blocked client waits until one of its keys has members, and then sends an ordinary pop. So a client
//! that has disconnected takes nothing. The clients of a node that wait for one key are served in order of arrival.
//! A blocked `XREAD` takes nothing, so all readers wait at once.
mod stream_waits;

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream, SelectAll};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout_at};

use super::errors::is_layout_changed;
use super::resp::Resp;
use super::service::RedisService;
use super::values::{ValuePlan, take_members};
use orbweb_protocol::collection::CollectionKind;
use orbweb_protocol::value::ValueKey;
use orbweb_runtime::tasks::lock;
pub(super) use stream_waits::StreamWaits;

/// How long a client waits after the cluster has refused to wait, as during a failover.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A collection for whose next member clients wait.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Awaited {
    key: ValueKey,
    kind: CollectionKind,
}

/// The blocked clients of a node.
#[derive(Debug, Default)]
pub(super) struct WaitQueues {
    /// The first client of each queue holds its permit. The number counts the clients.
    by_key: Mutex<HashMap<Awaited, (Arc<Semaphore>, usize)>>,
    clients: AtomicUsize,
}

impl WaitQueues {
    pub(super) fn client_count(&self) -> usize {
        self.clients.load(Ordering::Relaxed)
    }
}

/// A client's position in the queue of one key.
struct Position {
    service: Arc<RedisService>,
    awaited: Awaited,
    queue: Arc<Semaphore>,
    permit: Option<OwnedSemaphorePermit>,
}

impl Position {
    fn join(service: Arc<RedisService>, awaited: Awaited) -> Self {
        let mut queues = lock(&service.wait_queues.by_key);
        let (queue, clients) =
            queues.entry(awaited.clone()).or_insert_with(|| (Semaphore::new(1).into(), 0));
        *clients += 1;
        let queue = queue.clone();
        drop(queues);
        Self { service, awaited, queue, permit: None }
    }

    /// Waits until the client is the first, and the key has members.
    async fn wait(&mut self) {
        if self.permit.is_none() {
            self.permit = self.queue.clone().acquire_owned().await.ok();
        }
        let Awaited { key, kind } = &self.awaited;
        while self.service.context.store.wait_for_members(key, *kind).await.is_err() {
            sleep(RETRY_INTERVAL).await;
        }
    }
}

impl Drop for Position {
    fn drop(&mut self) {
        let mut queues = lock(&self.service.wait_queues.by_key);
        if let Some((_, clients)) = queues.get_mut(&self.awaited) {
            *clients -= 1;
            if *clients == 0 {
                queues.remove(&self.awaited);
            }
        }
    }
}

/// A pop or an `XREAD` that has found no members, and waits for them.
pub(super) struct BlockedCommand {
    service: Arc<RedisService>,
    plan: ValuePlan,
    /// Yields a key of a pop whenever it has members.
    ready_keys: SelectAll<BoxStream<'static, ValueKey>>,
    /// The key that has ended the last wait, if it is known.
    changed: Option<ValueKey>,
    deadline: Option<Instant>,
}

impl BlockedCommand {
    pub(super) fn new(service: Arc<RedisService>, plan: ValuePlan) -> Self {
        let mut ready_keys = SelectAll::new();
        if let Some(pop) = plan.pop() {
            for key in &pop.sources {
                let position =
                    Position::join(service.clone(), Awaited { key: key.clone(), kind: pop.kind });
                let wait = |mut position: Position| async move {
                    position.wait().await;
                    Some((position.awaited.key.clone(), position))
                };
                ready_keys.push(stream::unfold(position, wait).boxed());
            }
        }

        service.wait_queues.clients.fetch_add(1, Ordering::Relaxed);
        let timeout = plan.timeout().filter(|timeout| !timeout.is_zero());
        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        Self { service, plan, ready_keys, changed: None, deadline }
    }

    /// Waits until a key may have members. Returns false after the timeout. Cancel-safe.
    pub(super) async fn wait(&mut self, streams: &mut StreamWaits) -> bool {
        let change = async {
            self.changed = match self.plan.stream_read() {
                Some(read) => streams.next(&self.service.context.store, &read.positions).await,
                None => self.ready_keys.next().await,
            };
        };
        match self.deadline {
            Some(deadline) => timeout_at(deadline, change).await.is_ok(),
            None => {
                change.await;
                true
            }
        }
    }

    /// Returns the reply after a wait, unless another client has taken the members first.
    pub(super) async fn retry(&mut self) -> Option<Resp> {
        let Self { service, plan, changed, .. } = self;
        let context = &service.context;
        let layout = &context.store.known_layout()?.current;
        let changed = changed.take().map(|key| layout.place(key));

        let reply = if let Some(read) = plan.stream_read_mut() {
            for (key, _) in &mut read.positions {
                *key = layout.place(key.clone());
            }
            read.run(context, changed.as_ref()).await.unwrap_or_else(Some)
        } else {
            if !plan.keys().all(|key| layout.has_placed(key)) {
                *plan = plan.placed_by(layout)?;
            }
            let pop = plan.pop()?;
            take_members(&context.store, &context.memory, plan, &pop, changed.as_slice()).await
        };
        reply.filter(|reply| !is_layout_changed(reply))
    }
}

impl Drop for BlockedCommand {
    fn drop(&mut self) {
        self.service.wait_queues.clients.fetch_sub(1, Ordering::Relaxed);
    }
}
