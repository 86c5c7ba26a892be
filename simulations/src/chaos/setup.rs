//! The sizes of a run, drawn from the seed, and the configuration file of its nodes.
use orbweb::config::Partition;
use orbweb::protocol::link::{PROTOCOL_MAX, PROTOCOL_MIN};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::hosts::REDIS_PORT;
use crate::cluster::conditions::Weather;
use crate::cluster::setup::{KEPT, KEPT_FOR, Setup, TOKEN_KEY};

/// The key of the server API, with which the run asks nodes.
pub(super) const API_KEY: &str = "all-the-threads-lead-here";
/// The password of the Redis port.
pub(super) const REDIS_PASSWORD: &str = "one-history-for-each-slot";

/// The virtual clients publish only as much as a machine with two cores can bear beside five nodes. A client
/// that was away for the longest fault must still get all that it missed.
pub(super) fn draw(seed: u64, partition: Partition) -> Setup {
    let mut random = StdRng::seed_from_u64(seed ^ 0x5e70);
    let clients = random.random_range(30..=36);
    Setup {
        nodes: 5,
        copies: random.random_range(2..=3),
        slots: 1 << random.random_range(8..=14),
        shards: random.random_range(1..=2),
        clients,
        users: clients / 2,
        channels: random.random_range(12..=16),
        subscriptions: random.random_range(2..=3),
        pace_ms: random.random_range(200..=250),
        padding: 0,
        kept: KEPT,
        kept_for: KEPT_FOR,
        attributes: false,
        disks: None,
        versions: PROTOCOL_MIN..=PROTOCOL_MAX,
        skewed: false,
        strangers: 0,
        partition,
        weather: Weather::default(),
    }
}

/// Pings are frequent, so that a client of a node that stands still soon turns to another.
pub(super) fn configuration(setup: &Setup) -> String {
    let Setup { copies, slots, shards, .. } = setup;
    let partition = match setup.partition {
        Partition::Serve => "serve",
        Partition::Majority => "majority",
    };
    let namespace = "history_size = 10000\nhistory_ttl = \"10m\"\nrecovery = true\n\
                     allow_subscribe = true\nallow_publish = true\n";
    format!(
        "copies = {copies}\nslots = {slots}\npartition = \"{partition}\"\n\
         [client]\nallow_anonymous = true\nshards = {shards}\n\
         ping_interval = \"5s\"\npong_timeout = \"3s\"\n\
         [token]\nhmac_secret = \"{TOKEN_KEY}\"\n\
         [api]\nkeys = [\"{API_KEY}\"]\n\
         [redis]\nlisten = \"0.0.0.0:{REDIS_PORT}\"\npassword = \"{REDIS_PASSWORD}\"\n\
         [inbox]\n{namespace}\
         [namespaces.chat]\n{namespace}presence = true\nallow_presence = true\n"
    )
}
