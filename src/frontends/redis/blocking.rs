//! Blocking pops. A blocked client waits until one of its keys has members, and then sends an ordinary pop. So a client
//! that has disconnected takes nothing. The clients of a node that wait for one key are served in order of arrival.
//! A blocked `XREAD` takes nothing, so all readers wait at once.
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
use super::values::{Pop, StreamRead, ValuePlan, take_members};
use orbweb_protocol::collection::{CollectionKind, EntryId};
use orbweb_protocol::value::ValueKey;
use orbweb_runtime::tasks::lock;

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

enum Action {
    Pop(ValuePlan, Arc<Pop>),
    Read(StreamRead),
}

/// A command that has found no members, and waits for them.
pub(super) struct BlockedCommand {
    service: Arc<RedisService>,
    action: Action,
    /// Yields a key whenever it has members.
    ready_keys: SelectAll<BoxStream<'static, ValueKey>>,
    deadline: Option<Instant>,
}

impl BlockedCommand {
    pub(super) fn pop(
        service: Arc<RedisService>,
        plan: ValuePlan,
        pop: Arc<Pop>,
        timeout: Duration,
    ) -> Self {
        let ready_keys = stream::select_all(pop.sources.iter().map(|key| {
            let position =
                Position::join(service.clone(), Awaited { key: key.clone(), kind: pop.kind });
            let wait = |mut position: Position| async move {
                position.wait().await;
                Some((position.awaited.key.clone(), position))
            };
            stream::unfold(position, wait).boxed()
        }));
        Self::new(service, Action::Pop(plan, pop), ready_keys, timeout)
    }

    /// The positions must be resolved.
    pub(super) fn read(service: Arc<RedisService>, read: StreamRead, timeout: Duration) -> Self {
        let ready_keys = stream::select_all(read.positions.iter().map(|(key, after)| {
            let after = after.unwrap_or(EntryId::MAX);
            stream::unfold(
                (service.context.store.clone(), key.clone()),
                move |(store, key)| async move {
                    while store.wait_for_entries(&key, after).await.is_err() {
                        sleep(RETRY_INTERVAL).await;
                    }
                    Some((key.clone(), (store, key)))
                },
            )
            .boxed()
        }));
        Self::new(service, Action::Read(read), ready_keys, timeout)
    }

    /// A `timeout` of zero is none.
    fn new(
        service: Arc<RedisService>,
        action: Action,
        ready_keys: SelectAll<BoxStream<'static, ValueKey>>,
        timeout: Duration,
    ) -> Self {
        service.wait_queues.clients.fetch_add(1, Ordering::Relaxed);
        let deadline = Instant::now().checked_add(timeout).filter(|_| !timeout.is_zero());
        Self { service, action, ready_keys, deadline }
    }

    /// Waits for a key with members. `None` after the timeout. Cancel-safe.
    pub(super) async fn ready_key(&mut self) -> Option<ValueKey> {
        match self.deadline {
            Some(deadline) => timeout_at(deadline, self.ready_keys.next()).await.ok()?,
            None => self.ready_keys.next().await,
        }
    }

    /// Returns the reply, unless another client has taken the members first.
    pub(super) async fn take_from(&mut self, key: ValueKey) -> Option<Resp> {
        let context = &self.service.context;
        let (plan, pop) = match &mut self.action {
            Action::Pop(plan, pop) => (plan, pop),
            Action::Read(read) => {
                return read.run(&context.store, Some(&key)).await.unwrap_or_else(Some);
            }
        };

        let layout = context.store.known_layout()?;
        if !plan.keys().all(|key| layout.current.has_placed(key)) {
            *plan = plan.placed_by(&layout.current)?;
            *pop = plan.pop()?;
        }
        let sources = [layout.current.place(key)];
        let reply = take_members(&context.store, &context.memory, plan, pop, &sources).await;
        reply.filter(|reply| !is_layout_changed(reply))
    }
}

impl Drop for BlockedCommand {
    fn drop(&mut self) {
        self.service.wait_queues.clients.fetch_sub(1, Ordering::Relaxed);
    }
}
