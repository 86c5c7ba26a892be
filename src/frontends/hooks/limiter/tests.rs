//! Tests the limiter against simulated fast and slow backends, on a paused clock.
use std::collections::BTreeSet;

use tokio::sync::Mutex as AsyncMutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::window::INITIAL_SIZE;
use super::*;

const TIMEOUT: Duration = Duration::from_secs(1);

/// A backend with a fixed number of workers. Its responses cycle through these latencies.
#[derive(Clone)]
struct FakeBackend {
    latencies: Arc<[Duration]>,
    /// Whether a free worker takes the oldest request, or else a random one.
    in_order: bool,
    state: Arc<Mutex<BackendState>>,
}

struct BackendState {
    free_workers: usize,
    waiting: Vec<oneshot::Sender<()>>,
    rng: usize,
    responses: usize,
}

impl FakeBackend {
    fn new(workers: usize, latencies: &[Duration], in_order: bool) -> Self {
        let state =
            BackendState { free_workers: workers, waiting: Vec::new(), rng: 1, responses: 0 };
        Self { latencies: latencies.into(), in_order, state: Arc::new(Mutex::new(state)) }
    }

    /// Handles a request, even if the caller has timed out.
    async fn respond(self) {
        let (start_tx, start_rx) = oneshot::channel();
        self.state.lock().expect("no panic").waiting.push(start_tx);
        self.schedule();
        start_rx.await.expect("every request gets a worker");
        let responses = {
            let state = &mut *self.state.lock().expect("no panic");
            state.responses += 1;
            state.responses
        };
        sleep(self.latencies[responses % self.latencies.len()]).await;
        self.state.lock().expect("no panic").free_workers += 1;
        self.schedule();
    }

    fn schedule(&self) {
        let state = &mut *self.state.lock().expect("no panic");
        if state.free_workers > 0 && !state.waiting.is_empty() {
            state.free_workers -= 1;
            state.rng = state.rng * 16_807 % 2_147_483_647;
            let index = if self.in_order { 0 } else { state.rng % state.waiting.len() };
            state.waiting.remove(index).send(()).expect("the request is waiting");
        }
    }

    /// Sends `count` requests at once from this many nodes. Returns the number of timeouts and the total time.
    async fn burst(self, nodes: usize, count: usize) -> (usize, Duration) {
        let nodes: Vec<_> = (0..nodes).map(|_| new_limiter()).collect();
        self.burst_from(&nodes, count).await
    }

    async fn burst_from(self, limiters: &[Arc<Limiter>], count: usize) -> (usize, Duration) {
        let (started, mut tasks) = (Instant::now(), JoinSet::new());
        for client in 0..count {
            let (limiter, backend) = (limiters[client % limiters.len()].clone(), self.clone());
            tasks.spawn(async move {
                let permit = limiter.acquire(&client.to_string()).await;
                let sent_at = Instant::now();
                let timed_out = timeout(TIMEOUT, tokio::spawn(backend.respond())).await.is_err();
                if timed_out {
                    permit.record_failure(sent_at)
                } else {
                    permit.record_success(sent_at)
                }
                timed_out
            });
        }
        let timeouts = tasks.join_all().await.into_iter().filter(|timed_out| *timed_out).count();
        (timeouts, started.elapsed())
    }
}

fn new_limiter() -> Arc<Limiter> {
    Limiter::new(256, TIMEOUT / 8, Duration::MAX)
}

#[tokio::test(start_paused = true)]
async fn backends_stay_saturated_without_timeouts() {
    let ms = Duration::from_millis;
    for (nodes, workers, latency, count, ideal) in [
        (3, 1, ms(10), 300, ms(3_000)),
        (3, 1, ms(10), 3_000, ms(30_000)),
        (1, 1, ms(60), 50, ms(3_000)),
        (1, 8, ms(300), 400, ms(15_000)),
        (1, 1_000, ms(900), 4_000, ms(900) * 16),
    ] {
        let (timeouts, elapsed) =
            FakeBackend::new(workers, &[latency], true).burst(nodes, count).await;
        assert_eq!(timeouts, 0, "{workers} workers, {latency:?}");
        assert!(elapsed <= ideal + 10 * latency, "{workers} workers, {latency:?}: {elapsed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn fast_responses_among_slow_ones_do_not_reduce_throughput() {
    let ms = Duration::from_millis;
    let mut one_fast_response = vec![ms(200); 4_000];
    one_fast_response[1] = ms(5);
    for (latencies, ideal) in [(vec![ms(5), ms(300)], ms(6_100)), (one_fast_response, ms(8_000))] {
        let (timeouts, elapsed) = FakeBackend::new(100, &latencies, true).burst(1, 4_000).await;
        assert_eq!(timeouts, 0, "{:?}", latencies[0]);
        assert!(elapsed <= ideal + ms(3_000), "{:?}: {elapsed:?}", latencies[0]);
    }
}

#[tokio::test(start_paused = true)]
async fn throughput_recovers_soon_after_a_backend_restarts() {
    let (limiter, ms) = (new_limiter(), Duration::from_millis);
    // The backend refuses connections, and then some requests while it starts.
    for (count, is_up) in [(15, false), (50, true)] {
        for _ in 0..count {
            let (permit, sent_at) = (limiter.acquire("a").await, Instant::now());
            sleep(ms(5)).await;
            if is_up { permit.record_success(sent_at) } else { permit.record_failure(sent_at) }
        }
    }
    let (timeouts, elapsed) =
        FakeBackend::new(100, &[ms(200)], true).burst_from(&[limiter], 4_000).await;
    assert_eq!(timeouts, 0);
    assert!(elapsed <= ms(8_000 + 6_000), "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn a_backend_that_responds_out_of_order_is_not_overloaded() {
    let (timeouts, _) =
        FakeBackend::new(1, &[Duration::from_millis(10)], false).burst(3, 3_000).await;
    assert!(timeouts < 60, "{timeouts}");
}

#[tokio::test(start_paused = true)]
async fn timeouts_halve_the_window_but_an_outlier_does_not() {
    let mut window = Window::new(256, TIMEOUT / 8);
    let sent_at = Instant::now();
    tokio::time::advance(TIMEOUT).await;
    for _ in 0..4 {
        window.record_failure(sent_at);
    }
    assert_eq!(window.size, INITIAL_SIZE / 2, "they were in flight together");
    let outlier = Instant::now();
    tokio::time::advance(TIMEOUT / 2).await;
    let other = Instant::now();
    tokio::time::advance(TIMEOUT / 10).await;
    window.record_success(other, 2, false);
    window.record_failure(outlier);
    assert_eq!(window.size, INITIAL_SIZE / 2);
    for _ in 0..5 {
        tokio::time::advance(TIMEOUT).await;
        window.record_failure(Instant::now());
    }
    assert_eq!(window.size, 1, "one request is always allowed");
}

#[tokio::test(start_paused = true)]
async fn a_client_with_many_requests_does_not_starve_others() {
    let limiter = Limiter::new(1, TIMEOUT, Duration::MAX);
    let (first, order) = (limiter.acquire("a").await, Arc::new(AsyncMutex::new(Vec::new())));
    let mut tasks = JoinSet::new();
    for client in ["page", "page", "page", "page", "b", "b", "c"] {
        let (limiter, order) = (limiter.clone(), order.clone());
        tasks.spawn(async move {
            let _permit = limiter.acquire(client).await;
            order.lock().await.push(client);
        });
        tokio::task::yield_now().await;
    }
    drop(first);
    tasks.join_all().await;
    assert_eq!(*order.lock().await, ["page", "b", "c", "page", "b", "page", "page"]);
}

#[tokio::test(start_paused = true)]
async fn the_queue_switches_to_lifo_when_requests_wait_too_long() {
    let limiter = Limiter::new(1, TIMEOUT, TIMEOUT);
    let (limiter_ref, mut permit, mut waiting) = (&limiter, limiter.acquire("a").await, Vec::new());
    for client in ["b", "c", "d"] {
        let mut request = Box::pin(async move { (client, limiter_ref.acquire(client).await) });
        assert!(timeout(TIMEOUT / 4, &mut request).await.is_err());
        waiting.push(request);
    }
    for expected in ["b", "d", "c"] {
        drop(permit);
        let next = futures_util::future::select_all(waiting).await;
        (permit, waiting) = (next.0.1, next.2);
        assert_eq!(next.0.0, expected);
        tokio::time::advance(TIMEOUT).await;
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_requests_leave_no_state() {
    let limiter = Limiter::new(1, TIMEOUT, Duration::MAX);
    let first = limiter.acquire("a").await;
    let mut tasks = JoinSet::new();
    for client in 0..10 {
        let limiter = limiter.clone();
        tasks.spawn(async move { drop(limiter.acquire(&client.to_string()).await) });
    }
    tokio::task::yield_now().await;
    assert_eq!(lock(&limiter.0).waiters.len(), 10);
    tasks.shutdown().await;
    let clients: BTreeSet<_> = lock(&limiter.0).clients.keys().cloned().collect();
    assert!(clients.is_empty() && lock(&limiter.0).waiters.is_empty(), "{clients:?}");
    drop(first);
    drop(limiter.acquire("b").await);
    assert_eq!(lock(&limiter.0).in_flight, 0);
}
