//! Tracks the HTTP connections of one listener by client address. At capacity, a connection that is waiting for its
//! client is evicted for a new one: an idle one first, otherwise one from the address with the most connections. This
//! defends against slow-request (Slowloris) attacks. A connection whose request is being processed is never evicted.
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use orbweb_runtime::address::client_network;
use orbweb_runtime::tasks::lock;

use super::permits::{ConnectionPermit, ConnectionPermits};

/// How often a new connection without a permit tries to evict another one, and how long it waits each time. Most
/// requests take milliseconds.
const EVICTION_ATTEMPTS: usize = 5;
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(50);
/// For this long after a connection has timed out waiting for a permit, new ones are rejected immediately if none can
/// be evicted. Otherwise their waits would add up for the connections behind them in the listen backlog.
const FAIL_FAST_PERIOD: Duration = Duration::from_secs(1);
/// How long a connection may wait for its client before it can be evicted. This doesn't protect an incomplete request
/// from an address that has more connections than the new client's.
const EVICTION_GRACE: Duration = Duration::from_secs(1);

/// The phase of an HTTP connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HttpPhase {
    /// Waiting for the first request.
    New,
    /// Waiting for the rest of a request.
    ReadingRequest,
    /// The client is waiting for the response.
    Processing,
    /// Waiting for the client to read a response.
    WritingResponse,
    /// Waiting for another request.
    Idle,
    /// Evicted while idle, and shutting down.
    Closing,
}

/// The HTTP connections of one listener.
#[derive(Debug)]
pub(super) struct HttpConnections {
    permits: ConnectionPermits,
    registry: Mutex<Registry>,
}

#[derive(Debug, Default)]
struct Registry {
    /// The connections of each address, oldest first.
    by_address: BTreeMap<IpAddr, BTreeMap<u64, Arc<HttpState>>>,
    /// The id of the newest connection.
    last_id: u64,
    /// When a connection last timed out waiting for a permit.
    last_timeout: Option<Instant>,
}

/// The state of a connection that is shared with other tasks.
#[derive(Debug)]
pub(super) struct HttpState {
    /// The phase, and when it started.
    phase: Mutex<(HttpPhase, Instant)>,
    /// Notified when the connection is to be evicted.
    evict: Notify,
}

/// An admitted HTTP connection. Dropping it releases its permit.
#[derive(Debug)]
pub(super) struct HttpConnection {
    connections: Arc<HttpConnections>,
    id: u64,
    /// The address against which it counts.
    address: Mutex<IpAddr>,
    state: Arc<HttpState>,
    _permit: ConnectionPermit,
}

impl HttpConnections {
    pub(super) fn new(permits: usize) -> Arc<Self> {
        Arc::new(Self { permits: ConnectionPermits::new(permits), registry: Mutex::default() })
    }

    pub(super) fn permits(&self) -> &ConnectionPermits {
        &self.permits
    }

    /// Admits a connection from this address, if there is capacity or another connection can be evicted.
    pub(super) async fn admit(self: &Arc<Self>, from: IpAddr) -> Option<HttpConnection> {
        let address = client_network(from);
        let permit = match self.permits.try_acquire() {
            Some(permit) => permit,
            None => self.evict_for(address).await?,
        };
        let phase = Mutex::new((HttpPhase::New, Instant::now()));
        let state = Arc::new(HttpState { phase, evict: Notify::new() });
        let mut registry = lock(&self.registry);
        registry.last_id += 1;
        let id = registry.last_id;
        registry.by_address.entry(address).or_default().insert(id, state.clone());
        drop(registry);
        Some(HttpConnection {
            connections: self.clone(),
            id,
            address: Mutex::new(address),
            state,
            _permit: permit,
        })
    }

    /// Whether any connection has yet to send its first request.
    pub(super) fn has_new_connections(&self) -> bool {
        let registry = lock(&self.registry);
        let mut all = registry.by_address.values().flat_map(BTreeMap::values);
        all.any(|state| state.phase() == HttpPhase::New)
    }

    async fn evict_for(&self, new_address: IpAddr) -> Option<ConnectionPermit> {
        for _ in 0..EVICTION_ATTEMPTS {
            if !self.evict_one(new_address) && self.timed_out_recently() {
                return None;
            }
            if let Ok(permit) = timeout(ATTEMPT_TIMEOUT, self.permits.acquire()).await {
                return Some(permit);
            }
        }
        lock(&self.registry).last_timeout = Some(Instant::now());
        None
    }

    /// Whether a connection has recently timed out waiting for a permit.
    fn timed_out_recently(&self) -> bool {
        lock(&self.registry).last_timeout.is_some_and(|at| at.elapsed() < FAIL_FAST_PERIOD)
    }

    /// Signals the best eviction candidate to close. Returns false if there is none.
    fn evict_one(&self, new_address: IpAddr) -> bool {
        let registry = lock(&self.registry);
        let own_count = registry.by_address.get(&new_address).map_or(0, BTreeMap::len);
        let all = registry.by_address.values().flat_map(|same_address| {
            let has_excess = same_address.len() > own_count + 1;
            same_address.values().rev().filter_map(move |state| {
                let (is_idle, waited) = state.eviction_rank(has_excess)?;
                Some(((is_idle, same_address.len(), waited), state))
            })
        });
        let victim = all.max_by_key(|(rank, _)| *rank);
        victim.map(|(_, state)| state.evict.notify_one()).is_some()
    }
}

impl Registry {
    fn remove(&mut self, address: IpAddr, id: u64) -> Option<Arc<HttpState>> {
        let same_address = self.by_address.get_mut(&address)?;
        let state = same_address.remove(&id);
        if same_address.is_empty() {
            self.by_address.remove(&address);
        }
        state
    }
}

impl HttpState {
    pub(super) fn phase(&self) -> HttpPhase {
        lock(&self.phase).0
    }

    /// Since when the connection has been waiting for a request head; `None` if it isn't waiting for one.
    pub(super) fn awaiting_head_since(&self) -> Option<Instant> {
        let (phase, since) = *lock(&self.phase);
        matches!(phase, HttpPhase::New | HttpPhase::Idle).then_some(since)
    }

    /// Enters a new phase.
    pub(super) fn set_phase(&self, phase: HttpPhase) {
        let mut current = lock(&self.phase);
        *current = (phase, Instant::now());
    }

    /// Whether the connection is idle, and how long it has waited for its client; `None` if it can't be evicted.
    /// `has_excess` means that its address has at least two connections more than the new client's.
    fn eviction_rank(&self, has_excess: bool) -> Option<(bool, Duration)> {
        let (phase, since) = *lock(&self.phase);
        let waited = since.elapsed();
        let is_evictable = match phase {
            HttpPhase::Processing => false,
            HttpPhase::Idle => true,
            HttpPhase::New | HttpPhase::ReadingRequest => has_excess || waited >= EVICTION_GRACE,
            // The request has taken effect, so its response matters.
            HttpPhase::WritingResponse | HttpPhase::Closing => waited >= EVICTION_GRACE,
        };
        is_evictable.then_some((phase == HttpPhase::Idle, waited))
    }
}

impl HttpConnection {
    pub(super) fn state(&self) -> &Arc<HttpState> {
        &self.state
    }

    /// Waits until the connection is selected for eviction. Cancel-safe.
    pub(super) async fn evicted(&self) {
        self.state.evict.notified().await;
    }

    /// Counts the connection against the client address that a proxy has reported.
    pub(super) fn set_client_address(&self, client: IpAddr) {
        let client = client_network(client);
        let mut address = lock(&self.address);
        if *address == client {
            return;
        }
        let mut registry = lock(&self.connections.registry);
        if let Some(state) = registry.remove(*address, self.id) {
            registry.by_address.entry(client).or_default().insert(self.id, state);
        }
        *address = client;
    }
}

impl Drop for HttpConnection {
    fn drop(&mut self) {
        let address = *lock(&self.address);
        lock(&self.connections.registry).remove(address, self.id);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const HEAVY_CLIENT: [u8; 4] = [10, 0, 0, 1];
    const OTHER: [u8; 4] = [10, 0, 0, 2];

    async fn at_capacity(
        initial: &[([u8; 4], HttpPhase)],
    ) -> (Arc<HttpConnections>, Vec<Option<HttpConnection>>) {
        let (connections, mut all) = (HttpConnections::new(initial.len()), Vec::new());
        for (from, phase) in initial {
            let connection = connections.admit((*from).into()).await.expect("a permit");
            connection.state().set_phase(*phase);
            all.push(Some(connection));
        }
        (connections, all)
    }

    /// Admits one more connection, and returns the index of the one that was evicted for it.
    async fn admit_by_eviction(
        connections: &Arc<HttpConnections>,
        all: &mut Vec<Option<HttpConnection>>,
        from: [u8; 4],
    ) -> Option<usize> {
        let mut evicted = None;
        let evict = async {
            tokio::task::yield_now().await;
            let is_evicted = |connection: &Option<HttpConnection>| {
                connection.as_ref().is_some_and(|it| it.evicted().now_or_never().is_some())
            };
            evicted = all.iter().position(is_evicted);
            evicted.map(|at| all[at].take());
        };
        let (admitted, ()) = tokio::join!(connections.admit(from.into()), evict);
        assert_eq!(admitted.is_some(), evicted.is_some());
        all.push(admitted);
        evicted
    }

    #[tokio::test(start_paused = true)]
    async fn the_address_with_the_most_connections_is_evicted_for_others() {
        let reading = (HEAVY_CLIENT, HttpPhase::ReadingRequest);
        let (connections, mut all) =
            at_capacity(&[(OTHER, HttpPhase::ReadingRequest), reading, reading, reading]).await;
        assert_eq!(
            admit_by_eviction(&connections, &mut all, HEAVY_CLIENT).await,
            None,
            "not for the same address"
        );
        assert_eq!(admit_by_eviction(&connections, &mut all, [10, 0, 0, 3]).await, Some(1));
        assert_eq!(admit_by_eviction(&connections, &mut all, [10, 0, 0, 4]).await, Some(2));
        assert_eq!(
            admit_by_eviction(&connections, &mut all, [10, 0, 0, 5]).await,
            None,
            "no address has an excess"
        );
        tokio::time::advance(EVICTION_GRACE).await;
        assert!(
            admit_by_eviction(&connections, &mut all, HEAVY_CLIENT).await.is_some(),
            "the grace period is over"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connections_are_evicted_first_and_processing_ones_never() {
        let processing = (HEAVY_CLIENT, HttpPhase::Processing);
        let (connections, mut all) = at_capacity(&[
            processing,
            processing,
            (HEAVY_CLIENT, HttpPhase::WritingResponse),
            (OTHER, HttpPhase::Idle),
        ])
        .await;
        for evicted in [3, 2] {
            assert_eq!(admit_by_eviction(&connections, &mut all, OTHER).await, Some(evicted));
            let admitted = all.last().expect("it was admitted").as_ref().expect("it was admitted");
            admitted.state().set_phase(HttpPhase::Processing);
            // The client doesn't read the response.
            tokio::time::advance(EVICTION_GRACE).await;
        }
        let start = Instant::now();
        assert_eq!(admit_by_eviction(&connections, &mut all, OTHER).await, None);
        let waited = start.elapsed();
        assert!(waited >= ATTEMPT_TIMEOUT);
        assert_eq!(admit_by_eviction(&connections, &mut all, OTHER).await, None);
        assert_eq!(start.elapsed(), waited, "later connections fail fast");
    }

    #[tokio::test(start_paused = true)]
    async fn a_proxied_connection_counts_against_the_client_address() {
        let reading = (HEAVY_CLIENT, HttpPhase::ReadingRequest);
        let (connections, mut all) = at_capacity(&[reading, reading, reading]).await;
        for (client, connection) in (0..).zip(&all) {
            connection
                .as_ref()
                .expect("it was admitted")
                .set_client_address([10, 1, 0, client].into());
        }
        assert_eq!(
            admit_by_eviction(&connections, &mut all, OTHER).await,
            None,
            "no address has an excess"
        );
        all.clear();
        assert!(
            lock(&connections.registry).by_address.is_empty()
                && connections.permits().in_use() == 0
        );
    }
}
