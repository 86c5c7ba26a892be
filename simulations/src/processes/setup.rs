//! The parameters of a run, generated from the seed, and the configuration file of its nodes.
use orbweb_config::Partition;
use orbweb_protocol::link::{PROTOCOL_MAX, PROTOCOL_MIN};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::hosts::REDIS_PORT;
use crate::harness::conditions::NetworkQuality;
use crate::harness::ephemeral::{NAMESPACE, PUSHER_APPS};
use crate::harness::setup::{API_KEY, HISTORY_SIZE, HISTORY_TTL, REDIS_PASSWORD, Setup, TOKEN_KEY};

/// Generates the setup. The publish rate is low enough for a two-core machine that also runs five nodes. A client that
/// was offline for the longest fault must still be able to recover all that it missed.
pub(super) fn generate(seed: u64, partition: Partition) -> Setup {
    let mut rng = StdRng::seed_from_u64(seed ^ 0x5e70);
    let clients = rng.random_range(30..=36);
    Setup {
        nodes: 5,
        spare_machines: 0,
        copies: rng.random_range(2..=3),
        slots: 1 << rng.random_range(8..=14),
        shards: rng.random_range(1..=2),
        clients,
        users: clients / 2,
        channels: rng.random_range(12..=16),
        subscriptions: rng.random_range(2..=3),
        publish_interval_ms: rng.random_range(200..=250),
        padding: 0,
        history_size: HISTORY_SIZE,
        history_ttl: HISTORY_TTL,
        attributes: false,
        redis_port: true,
        gatewayworker: None,
        value_bytes_max: None,
        replica_wait: None,
        data_dir: None,
        data_sync: None,
        versions: PROTOCOL_MIN..=PROTOCOL_MAX,
        clock_skew: false,
        foreign_nodes: 0,
        zones: None,
        partition,
        network_quality: NetworkQuality::default(),
    }
}

/// The configuration file. Pings are frequent, so that the clients of a paused node quickly fail over to another.
pub(super) fn configuration(setup: &Setup) -> String {
    let Setup { copies, slots, shards, .. } = setup;
    let partition = match setup.partition {
        Partition::Serve => "serve",
        Partition::Majority => "majority",
    };
    let namespace = "history_size = 10000\nhistory_ttl = \"10m\"\nrecovery = true\n\
                     allow_subscribe = true\nallow_publish = true\n";
    format!(
        "copies = {copies}\nslots = {slots}\npartition = \"{partition}\"\ndata_dir = \"none\"\n\
         [client]\nallow_anonymous = true\nshards = {shards}\n\
         ping_interval = \"5s\"\npong_timeout = \"3s\"\n\
         [token]\nhmac_secret = \"{TOKEN_KEY}\"\n\
         [api]\nkeys = [\"{API_KEY}\"]\n\
         [redis]\nlisten = \"0.0.0.0:{REDIS_PORT}\"\npassword = \"{REDIS_PASSWORD}\"\n\
         [pusher]\napps = {PUSHER_APPS}\n\
         [namespaces.{NAMESPACE}]\nallow_subscribe = true\nallow_publish = true\n\
         [inbox]\n{namespace}\
         [namespaces.chat]\n{namespace}presence = true\nallow_presence = true\n"
    )
}
