//! A reconnect storm: all clients lose their connections, miss some publications, and return at once to recover them.
use std::time::Instant;

use anyhow::{Context as _, Result};

use crate::client_pool::{Arrival, ClientPool};
use crate::measure::{Latency, Run, handshake};
use crate::scenario::{Member, Scenario};
use crate::systems::System;
use crate::systems::centrifuge::{Position, Subscribed};
use crate::traffic::publish_to_rooms;
use crate::usage;

/// The number of publications that each client misses.
const MISSED: u64 = 3;

/// Measures from the first reconnect until the last client has recovered.
pub(crate) fn run(system: &dyn System, scenario: &Scenario, members: &[Member]) -> Result<Run> {
    // This client doesn't retry, so that a wrong setting fails the run at once.
    ClientPool::connect_all(&[handshake(system, &members[0], system.handshake(&members[0])?)])?;
    publish_to_rooms(system, scenario, 1)?;
    let (first, _) = subscribe(system, members, Arrival::RETRYING, |_| None)?;
    publish_to_rooms(system, scenario, MISSED)?;
    let (second, run) =
        subscribe(system, members, Arrival::STORM, |client| Some(&first[client].position))?;
    let recovered = || second.iter().map(Subscribed::recovered_publications);
    Ok(Run {
        expected: MISSED * members.len() as u64,
        received: recovered().sum(),
        missing: recovered().map(|count| MISSED.saturating_sub(count)).sum(),
        extra: recovered().map(|count| count.saturating_sub(MISSED)).sum(),
        ..run
    })
}

/// Connects and subscribes all members, each from its position, and then closes their connections.
fn subscribe<'a>(
    system: &dyn System,
    members: &[Member],
    arrival: Arrival,
    position: impl Fn(usize) -> Option<&'a Position>,
) -> Result<(Vec<Subscribed>, Run)> {
    let mut handshakes = Vec::with_capacity(members.len());
    for (client, member) in members.iter().enumerate() {
        let protocol = system.centrifuge().context("this system has no recovery")?;
        handshakes.push(handshake(system, member, protocol.handshake(member, position(client))?));
    }
    let mut results: Vec<Option<Subscribed>> = members.iter().map(|_| None).collect();
    let mut done_us = Vec::with_capacity(members.len());
    let pids = system.pids();
    let (cpu, own_cpu, started_at) = (usage::cpu_us(&pids)?, usage::own_cpu_us()?, Instant::now());
    let mut read_result = |client: usize, response: &[u8]| {
        let Some(result) = Subscribed::parse(response)? else { return Ok(false) };
        results[client] = Some(result);
        done_us.push(u32::try_from(started_at.elapsed().as_micros()).unwrap_or(u32::MAX));
        Ok(true)
    };
    let pool = ClientPool::connect_and_read(&handshakes, arrival, &mut read_result)?;
    let run = Run {
        elapsed_s: started_at.elapsed().as_secs_f64(),
        cpu_us: usage::cpu_us(&pids)? - cpu,
        generator_cpu_us: usage::own_cpu_us()? - own_cpu,
        clients: members.len() as u64,
        retries: pool.retries,
        latency: Latency::from_samples(done_us),
        load: usage::load(),
        ..Run::default()
    };
    Ok((results.into_iter().flatten().collect(), run))
}
