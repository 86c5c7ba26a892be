//! The keys that verify tokens: those from the configuration, and those that another server publishes as a JWKS. A task
//! refreshes the JWKS in the background, so that no client waits for that server. A node that starts while the server
//! is unreachable gets the keys from another node.
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use anyhow::Context as _;
use arc_swap::ArcSwapOption;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};

use self::fetch::fetch;
use orbweb_api::NodeContext;
use orbweb_api::cluster_query::{ClusterQuery, QueryTarget};
use orbweb_config::secret::masked_url;
use orbweb_config::{Config, SecretString};
use orbweb_gateway::token::{Key, KeySet, TokenVerifier};
use orbweb_runtime::tasks;

mod fetch;

/// The regular refresh interval. A key that the server withdraws stays valid for up to this long.
const FETCH_INTERVAL: Duration = Duration::from_secs(600);
/// The refresh interval after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum interval between two fetches. Clients can trigger a fetch by naming any key id.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(3);

/// Without a response in this time, the URL counts as unreachable. A client whose token has expired retries with a new
/// one within 30 s, and the failure should be known by then.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(5);
/// How long a node without any key reports that it isn't ready. If no node has a key, the cluster must still start: its
/// server API works, and clients are told to retry.
const FIRST_KEYS_TIMEOUT: Duration = Duration::from_secs(120);

/// The keys from `token.jwks_url`, if it is set.
#[derive(Default)]
pub(crate) struct JwksKeys {
    current: ArcSwapOption<JwksFetcher>,
    peers: PeerAccess,
}

/// Access to the other nodes, which may have the keys. The reference is weak, so it doesn't keep this node alive.
type PeerAccess = Arc<OnceLock<Weak<dyn NodeContext>>>;

/// The keys from one URL. They are refreshed until this is dropped.
#[derive(Debug)]
pub(crate) struct JwksFetcher {
    url: String,
    pub(crate) keys: KeySet,
    /// Whether clients can authenticate with no other key.
    is_only_source: bool,
    started_at: Instant,
    /// Why the last request has failed.
    error: Arc<ArcSwapOption<String>>,
    task: AbortHandle,
}

/// A JWKS that one node sends to another.
#[derive(Serialize, Deserialize)]
struct SharedJwks {
    url: String,
    jwks: String,
}

impl JwksKeys {
    /// Returns the fetcher for a configuration: the current one if the URL is unchanged, or else a newly started one.
    /// It takes effect only with [`JwksKeys::set`].
    pub(crate) fn prepare(&self, config: &Config) -> Option<Arc<JwksFetcher>> {
        let url = config.token.jwks_url.as_ref()?;
        let current = self.current.load_full().filter(|fetcher| fetcher.url == *url);
        let has_connection_key = config.token.keys.iter().any(|key| key.purpose.is_none());
        let is_only_source =
            config.token.hmac_secret.is_none() && !has_connection_key && !config.dev;
        let start =
            || Arc::new(JwksFetcher::start(url.clone(), is_only_source, self.peers.clone()));
        Some(current.unwrap_or_else(start))
    }

    /// Lets the node ask its peers for the keys when it can't fetch them.
    pub(crate) fn set_peers(&self, peers: &Arc<dyn NodeContext>) {
        let _first = self.peers.set(Arc::downgrade(peers));
    }

    /// Serializes the keys as JSON for another node, or `null` if there are none.
    pub(crate) fn to_json(&self) -> serde_json::Result<Vec<u8>> {
        let current = self.current.load();
        let shared = current.as_ref().and_then(|current| {
            Some(SharedJwks { url: current.url.clone(), jwks: current.keys.jwks()? })
        });
        serde_json::to_vec(&shared)
    }

    /// Returns the reason why no client could authenticate, as long as that should keep the node from being ready.
    pub(crate) fn not_ready_reason(&self) -> Option<String> {
        let current = self.current.load_full()?;
        let has_no_keys = current.is_only_source && !current.keys.is_loaded();
        let waits = has_no_keys && current.started_at.elapsed() < FIRST_KEYS_TIMEOUT;
        waits.then(|| {
            format!(
                "has no token keys yet, because `token.jwks_url` ({}) hasn't responded",
                masked_url(&current.url)
            )
        })
    }

    /// Why the last request for the keys has failed.
    pub(crate) fn error(&self) -> Option<Arc<String>> {
        self.current.load().as_ref()?.error.load_full()
    }

    /// Returns the keys in use.
    pub(crate) fn keys(&self) -> Option<KeySet> {
        self.current.load().as_ref().map(|fetcher| fetcher.keys.clone())
    }

    /// Installs the fetcher. The previous one stops unless it is the same.
    pub(crate) fn set(&self, next: Option<Arc<JwksFetcher>>) {
        self.current.store(next);
    }
}

impl JwksFetcher {
    fn start(url: String, is_only_source: bool, peers: PeerAccess) -> Self {
        let keys = KeySet::default();
        let error = Arc::<ArcSwapOption<String>>::default();
        let task = tasks::spawn_background(
            "keys of tokens",
            refresh_loop(url.clone(), keys.clone(), peers, error.clone()),
        );
        let task = task.abort_handle();
        Self { url, keys, is_only_source, started_at: Instant::now(), error, task }
    }
}

impl Drop for JwksFetcher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Fetches the keys periodically, and when a token names an unknown key. If the URL is unreachable, the previous keys
/// remain valid.
async fn refresh_loop(
    url: String,
    keys: KeySet,
    peers: PeerAccess,
    last_error: Arc<ArcSwapOption<String>>,
) {
    let (mut logged_failure, masked) = (None, masked_url(&url));
    loop {
        let refreshing = refresh(&url, &keys);
        tokio::pin!(refreshing);
        let result = match timeout(UNREACHABLE_AFTER, &mut refreshing).await {
            Ok(result) => result,
            Err(_) => {
                keys.record_failure();
                refreshing.await
            }
        };
        let failure = result.err().map(|error| format!("{error:#}"));
        if failure.is_some() {
            keys.record_failure();
            let peers = peers.get().and_then(Weak::upgrade);
            if let Some(peers) = peers.filter(|_| !keys.is_loaded()) {
                fetch_from_peers(&url, &keys, &*peers).await;
            }
        }
        let delay = match failure.is_some() {
            true if !keys.is_loaded() => FETCH_INTERVAL_MIN,
            true => RETRY_INTERVAL,
            false => FETCH_INTERVAL,
        };
        if failure != logged_failure {
            match &failure {
                Some(error) => tracing::warn!(url = masked, error, "token_keys.not_fetched"),
                None => tracing::info!(url = masked, "token_keys.fetched_again"),
            }
        }
        last_error.store(failure.clone().map(Arc::new));
        logged_failure = failure;
        sleep(FETCH_INTERVAL_MIN).await;
        tokio::select! {
            () = sleep(delay - FETCH_INTERVAL_MIN) => {}
            () = keys.refresh_requested() => {}
        }
    }
}

/// Adopts the keys of another node that was able to fetch them.
async fn fetch_from_peers(url: &str, keys: &KeySet, peers: &dyn NodeContext) {
    let responses = peers.query(ClusterQuery::TokenKeys, QueryTarget::All).await;
    for (node, response) in responses.responses {
        let shared = serde_json::from_slice::<Option<SharedJwks>>(&response).ok().flatten();
        let Some(shared) = shared.filter(|shared| shared.url == url) else { continue };
        if keys.update_from_peer(&shared.jwks).is_ok() {
            tracing::info!(url = masked_url(url), %node, "token_keys.learned");
            return;
        }
    }
}

async fn refresh(url: &str, keys: &KeySet) -> anyhow::Result<usize> {
    let (requested, url) = (keys.take_requested(), url.to_owned());
    let (sender, receiver) = oneshot::channel();
    // Shutdown doesn't wait for a dedicated thread, whereas it would wait for a blocking thread of the runtime.
    tasks::spawn_optional_thread("token-keys", move || drop(sender.send(fetch(&url))))?;
    let jwks = receiver.await.context("the JWKS fetch thread failed")??;
    Ok(keys.update(&jwks, requested)?)
}

/// Builds the token verifier for a configuration, without the key from `token.hmac_secret`.
pub(crate) fn verifier(config: &Config, fetched: Option<KeySet>) -> anyhow::Result<TokenVerifier> {
    let token = &config.token;
    let keys = token.keys.iter().enumerate().map(|(index, key)| {
        let text = key.key.as_ref().map_or("", SecretString::expose);
        let parsed = Key::parse(key.id.as_deref(), key.algorithm, text);
        let parsed = parsed.map(|parsed| parsed.with_purpose(key.purpose));
        parsed.with_context(|| {
            let file = key.file.as_ref().map(|file| format!(" ({})", file.display()));
            format!("`token.keys`: key {}{}", index + 1, file.unwrap_or_default())
        })
    });
    Ok(TokenVerifier {
        keys: keys.collect::<anyhow::Result<_>>()?,
        jwks: fetched,
        audience: token.audience.clone(),
        issuer: token.issuer.clone(),
        private_prefix: config.private_prefix().map(str::to_owned),
        requires_user: !config.client.allow_anonymous && !config.dev,
    })
}

/// Builds the verifier that a node with this configuration would have, with all keys. Fetches the JWKS once.
pub fn token_verifier(config: &Config) -> anyhow::Result<TokenVerifier> {
    let fetched = config.token.jwks_url.as_ref().map(|url| {
        let keys = KeySet::default();
        keys.update(&fetch(url)?, Default::default()).with_context(|| masked_url(url))?;
        anyhow::Ok(keys)
    });
    let mut verifier = verifier(config, fetched.transpose()?)?;
    if let Some(secret) = &config.token.hmac_secret {
        verifier.keys.insert(0, Key::hs256(secret.expose().as_bytes()));
    }
    Ok(verifier)
}

#[cfg(test)]
mod tests;
