//! Finds scripts: in this node's cache, or else in the cluster. It also stores new scripts in the cluster.
//!
//! A node trusts its cache for the duration of a lease, and then asks whether a `SCRIPT FLUSH` has happened. That
//! command waits for one lease before it replies, so no node runs a flushed script afterwards.
//!
//! A script that this node has compiled also runs if the cluster can't store it, because it may release a lock.
use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep};

use super::cache::{CachedScript, ScriptCache};
use super::compile::{Script, ScriptHash, check_size};
use super::shared::{Generation, Retention, SharedScripts};
use super::threads::LuaThreads;
use crate::resp::Resp;
use orbweb_client::store::Store;
use orbweb_runtime::log::LogThrottle;
use orbweb_runtime::rate_limit::{Rate, TokenBucket};
use orbweb_runtime::tasks::lock;

/// How long a node trusts its cache. A longer lease saves reads, and delays the reply to `SCRIPT FLUSH`.
const CACHE_LEASE: Duration = Duration::from_millis(500);
/// After a request has failed, scripts run without repeating it for this long.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A script that is in use is stored again after this time, if the cluster has evicted or lost it.
const SHARE_INTERVAL: Duration = Duration::from_secs(60);
/// How many scripts of `EVAL` a node stores. Some applications generate a script for each call, and each new script
/// rewrites the index.
const SHARE_RATE: Rate = Rate::per_second(10).with_burst(100);

/// The scripts that this node can run.
#[derive(Debug)]
pub(super) struct ScriptRegistry {
    shared: SharedScripts,
    threads: LuaThreads,
    state: Mutex<RegistryState>,
    /// Held while the lease is renewed, so that concurrent scripts wait for the same read.
    renewal: tokio::sync::Mutex<()>,
    started_at: Instant,
}

#[derive(Debug, Default)]
struct RegistryState {
    cache: ScriptCache,
    /// The generation of all scripts in the cache.
    generation: Generation,
    lease_end: Option<Instant>,
    share_tokens: TokenBucket,
    log_throttle: LogThrottle,
}

impl ScriptRegistry {
    pub(super) fn new(store: Store, threads: LuaThreads) -> Self {
        let (shared, started_at) = (SharedScripts::new(store), Instant::now());
        Self { shared, threads, state: Mutex::default(), renewal: Default::default(), started_at }
    }

    /// Returns the script with this source if it compiles, and makes it known to the cluster.
    pub(super) async fn add(
        &self,
        source: &[u8],
        retention: Retention,
    ) -> Result<Arc<Script>, Resp> {
        check_size(source)?;
        let generation = self.generation().await;
        let mut cached = match self.cached(ScriptHash::of(source)) {
            Some(cached) => cached,
            None => self.compile(Bytes::copy_from_slice(source), &generation).await?,
        };
        cached.retention = cached.retention.max(retention);
        if retention == Retention::High || self.should_share(&cached) {
            self.share(cached.clone(), &generation).await;
        }
        Ok(cached.script)
    }

    /// Returns the script with this hash. If the cluster doesn't respond, the script counts as unknown: then client
    /// libraries send its source.
    pub(super) async fn find(&self, hash: ScriptHash) -> Result<Option<Arc<Script>>, Resp> {
        let generation = self.generation().await;
        let cached = match self.cached(hash) {
            Some(cached) => cached,
            None => match self.shared.source(hash).await {
                Ok(Some(source)) => self.compile(source, &generation).await?,
                Ok(None) | Err(_) => return Ok(None),
            },
        };
        if self.should_share(&cached) {
            self.share(cached.clone(), &generation).await;
        }
        Ok(Some(cached.script))
    }

    /// Returns for each hash whether [`Self::find`] would find it.
    pub(super) async fn contains(&self, hashes: &[&[u8]]) -> Vec<bool> {
        let (_, shared) = tokio::join!(self.generation(), self.shared.hashes());
        let shared: HashSet<_> = shared.into_iter().flatten().collect();
        let is_known = |hash| shared.contains(&hash) || self.cached(hash).is_some();
        let mut found = Vec::with_capacity(hashes.len());
        for hash in hashes {
            consume_budget().await;
            found.push(ScriptHash::parse(hash).is_some_and(is_known));
        }
        found
    }

    /// Removes all scripts from the cluster and from the caches of all nodes.
    pub(super) async fn flush(&self) -> Result<(), Resp> {
        let flushed = self.shared.flush().await;
        lock(&self.state).cache = ScriptCache::default();
        flushed?;
        sleep(CACHE_LEASE).await;
        Ok(())
    }

    /// The number of compiled scripts on this node, and their size in bytes.
    pub(super) fn cache_usage(&self) -> (usize, usize) {
        let cache = &lock(&self.state).cache;
        (cache.len(), cache.size_bytes())
    }

    /// Returns the current generation, and empties the cache if that has changed.
    async fn generation(&self) -> Generation {
        let called_at = Instant::now();
        let is_leased = || lock(&self.state).lease_end > Some(called_at);
        if !is_leased() {
            let _renewal = self.renewal.lock().await;
            if !is_leased() {
                self.renew_lease().await;
            }
        }
        lock(&self.state).generation.clone()
    }

    async fn renew_lease(&self) {
        let asked_at = Instant::now();
        let generation = self.shared.generation().await;
        let mut state = lock(&self.state);
        let Ok(generation) = generation else {
            state.lease_end = Some(Instant::now() + RETRY_INTERVAL);
            return;
        };
        state.lease_end = Some(asked_at + CACHE_LEASE);
        if generation != state.generation {
            (state.generation, state.cache) = (generation, ScriptCache::default());
        }
    }

    fn cached(&self, hash: ScriptHash) -> Option<CachedScript> {
        lock(&self.state).cache.get(hash).cloned()
    }

    /// Caches a script, unless it was flushed after the command began in `generation`.
    fn cache(&self, cached: CachedScript, generation: &Generation) {
        let mut state = lock(&self.state);
        if state.generation == *generation {
            state.cache.insert(cached);
        }
    }

    async fn compile(&self, source: Bytes, generation: &Generation) -> Result<CachedScript, Resp> {
        let script = self.threads.run(|| Script::compile(source)).await??.into();
        let cached = CachedScript { script, retention: Retention::Low, share_at: Instant::now() };
        self.cache(cached.clone(), generation);
        Ok(cached)
    }

    fn should_share(&self, cached: &CachedScript) -> bool {
        cached.share_at <= Instant::now()
            && lock(&self.state).share_tokens.delay(self.now_ns(), SHARE_RATE).is_none()
    }

    async fn share(&self, mut cached: CachedScript, generation: &Generation) {
        let added = self.shared.add(&cached.script, cached.retention).await;
        cached.share_at =
            Instant::now() + if added.is_ok() { SHARE_INTERVAL } else { RETRY_INTERVAL };
        match added {
            Ok(true) if cached.retention == Retention::Low => {
                lock(&self.state).share_tokens.take(self.now_ns(), SHARE_RATE);
            }
            Err(Resp::Error(error)) => {
                if let Some(count) = lock(&self.state).log_throttle.record("not_shared") {
                    tracing::warn!(script = %cached.script.hash, %error, count, "redis.script_not_shared");
                }
            }
            _ => {}
        }
        self.cache(cached, generation);
    }

    fn now_ns(&self) -> u64 {
        self.started_at.elapsed().as_nanos() as u64
    }
}
