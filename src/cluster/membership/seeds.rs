//! Resolves the addresses of the configured seeds. Host names are resolved periodically, because a seed may start late
//! or move. IP addresses are used as they are.
use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::MembershipError;
use super::config::{MembershipConfig, Resolver, Seed};
use super::metadata::MemberState;
use orbweb_runtime::tasks;

/// Maximum number of addresses used per host name: a Kubernetes headless service may list every node.
pub const ADDRESSES_MAX: usize = 64;
/// The interval between DNS lookups.
pub const LOOKUP_INTERVAL: Duration = Duration::from_secs(10);
/// The interval between DNS lookups while the node isn't up yet. It is waiting for peers, whose addresses may be new.
pub const STARTUP_LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
/// How long the seed names must resolve to only this node before it bootstraps a new cluster. Nodes that start together
/// with it get their addresses at about the same time.
pub const BOOTSTRAP_DELAY: Duration = Duration::from_secs(3);
/// The timeout of one DNS lookup. The system's resolver has its own timeouts, and this one must not end a lookup that
/// would succeed: each silent name server costs 5 s for each search domain, and there may be two before a working one.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(90);

/// The validated settings with which a node finds its cluster.
#[derive(Clone, Debug)]
pub struct SeedSettings {
    seeds: Vec<Seed>,
    pub(super) config: MembershipConfig,
    /// Overrides [`Seeds::has_remote`], if the node had its cluster before it got these settings.
    pub(super) has_remote: Option<bool>,
}

impl SeedSettings {
    pub(super) fn new(config: MembershipConfig) -> Result<Self, MembershipError> {
        Ok(Self { seeds: config.validate()?, config, has_remote: None })
    }

    /// How many nodes that remember nothing may start a cluster.
    pub fn bootstrap_expect(&self) -> Option<usize> {
        self.config.policy.bootstrap_expect
    }
}

/// The last addresses of each host name that has resolved.
type Lookups = BTreeMap<String, Vec<SocketAddr>>;

/// The seed addresses resolved so far.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Seeds {
    /// Addresses that aren't this node's own, sorted.
    pub addresses: Vec<SocketAddr>,
    /// Whether any seed is another node, or this node expects peers for another reason. A name that hasn't resolved yet
    /// counts as another node.
    pub has_remote: bool,
    /// The names that haven't resolved yet.
    pub unresolved: Vec<String>,
}

impl Seeds {
    /// Returns the seeds for whose addresses `is_present` is false. An unresolved name counts as one missing seed. A
    /// host may have both an IPv4 and an IPv6 address, so only one address family counts, preferably that of
    /// `own_address`.
    pub(super) fn missing(
        &self,
        own_address: SocketAddr,
        is_present: impl Fn(SocketAddr) -> bool,
    ) -> Vec<String> {
        let is_same_family = |address: &SocketAddr| address.is_ipv4() == own_address.is_ipv4();
        let count_all = !self.addresses.iter().any(is_same_family);
        let counted = self.addresses.iter().filter(|address| count_all || is_same_family(address));
        let missing = counted.filter(|address| !is_present(**address));
        missing.map(SocketAddr::to_string).chain(self.unresolved.iter().cloned()).collect()
    }

    /// The seeds before any name has been resolved.
    pub(super) fn before_lookup(settings: &SeedSettings) -> Self {
        Self::from_lookups(settings, &Lookups::new())
    }

    fn from_lookups(settings: &SeedSettings, lookups: &Lookups) -> Self {
        let config = &settings.config;
        let mut seeds = Self::default();
        for seed in &settings.seeds {
            let lookup_result = match seed {
                Seed::Address(address) => Some(vec![*address]),
                Seed::Name(name) => lookups.get(name).cloned(),
            };
            if lookup_result.is_none() {
                seeds.unresolved.push(seed.to_string());
            }
            let addresses = lookup_result.into_iter().flatten().take(ADDRESSES_MAX);
            seeds.addresses.extend(addresses.filter(|&address| !config.is_own_address(address)));
        }
        seeds.addresses.sort_unstable();
        seeds.addresses.dedup();
        seeds.has_remote =
            !seeds.addresses.is_empty() || !seeds.unresolved.is_empty() || config.expects_peers();
        seeds
    }
}

/// Spawns the task that follows the settings, and resolves their host names. The receiver always has the latest
/// addresses. `state` is this node's state.
pub(super) fn spawn_resolver(
    mut settings: watch::Receiver<SeedSettings>,
    known: Seeds,
    state: watch::Receiver<MemberState>,
    stop: CancellationToken,
) -> watch::Receiver<Seeds> {
    let (tx, rx) = watch::channel(known);
    tasks::spawn_background("seeds", async move {
        let mut lookups = Lookups::new();
        loop {
            let current = settings.borrow_and_update().clone();
            lookups.retain(|name, _| current.seeds.contains(&Seed::Name(name.clone())));
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                Ok(()) = settings.changed() => {}
                () = resolve_loop(&current, &mut lookups, &state, &tx) => {}
            }
        }
    });
    rx
}

/// Never returns. Cancel-safe.
async fn resolve_loop(
    settings: &SeedSettings,
    lookups: &mut Lookups,
    state: &watch::Receiver<MemberState>,
    tx: &watch::Sender<Seeds>,
) {
    let SeedSettings { seeds, config, .. } = settings;
    let has_names = seeds.iter().any(|seed| matches!(seed, Seed::Name(_)));
    let mut failed = BTreeSet::new();
    let mut alone_since = None;
    loop {
        let results = seeds.iter().map(|seed| resolve(seed, &config.resolver));
        let results = futures_util::future::join_all(results).await;
        for (seed, result) in seeds.iter().zip(results) {
            let Seed::Name(name) = seed else { continue };
            match result {
                Ok(addresses) => {
                    failed.remove(name);
                    lookups.insert(name.clone(), addresses);
                }
                // Keep the last result: a DNS outage must not remove a seed.
                Err(error) if failed.insert(name) => {
                    tracing::warn!(%seed, %error, "seed.unresolved")
                }
                Err(_) => {}
            }
        }

        let mut known = Seeds::from_lookups(settings, lookups);
        if let Some(has_remote) = settings.has_remote {
            known.has_remote = has_remote;
        } else if known.has_remote {
            alone_since = None;
        } else if has_names {
            let since = alone_since.get_or_insert_with(Instant::now);
            known.has_remote = since.elapsed() < BOOTSTRAP_DELAY;
        }
        tx.send_if_modified(|seeds| {
            let changed = *seeds != known;
            *seeds = known;
            changed
        });

        if !has_names {
            return pending().await;
        }
        let is_up = *state.borrow() >= MemberState::Up;
        sleep(if is_up { LOOKUP_INTERVAL } else { STARTUP_LOOKUP_INTERVAL }).await;
    }
}

async fn resolve(seed: &Seed, resolver: &Resolver) -> io::Result<Vec<SocketAddr>> {
    match seed {
        Seed::Address(address) => Ok(vec![*address]),
        Seed::Name(name) => match timeout(LOOKUP_TIMEOUT, resolver(name.clone())).await {
            Ok(Ok(addresses)) if addresses.is_empty() => Err(io::ErrorKind::NotFound.into()),
            Ok(lookup_result) => lookup_result,
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lookup_outlasts_two_silent_name_servers_with_six_search_domains() {
        let address = SocketAddr::from(([10, 0, 0, 2], 7400));
        let resolver: Resolver = std::sync::Arc::new(move |_| {
            Box::pin(async move {
                sleep(2 * 7 * Duration::from_secs(5)).await;
                Ok(vec![address])
            })
        });
        let seed = Seed::Name("peers:7400".to_owned());
        assert_eq!(resolve(&seed, &resolver).await.unwrap(), [address]);
    }

    #[test]
    fn a_missing_host_counts_once() {
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let addresses = ["10.0.0.2:1", "10.0.0.3:1", "[fd00::2]:1", "[fd00::3]:1"].map(address);
        let unresolved = vec!["n4:1".to_owned()];
        let seeds = Seeds { addresses: addresses.to_vec(), has_remote: true, unresolved };
        let missing =
            seeds.missing(address("10.0.0.1:1"), |candidate| candidate == address("10.0.0.2:1"));
        assert_eq!(missing, ["10.0.0.3:1", "n4:1"]);
    }
}
