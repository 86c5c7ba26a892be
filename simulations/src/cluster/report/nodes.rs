//! One row for each node: what it reports of itself, what is wrong with its network, and when it began and
//! ended.
use std::collections::{BTreeMap, BTreeSet};

use orbweb::api::{NodeState, ServingState};

use super::canvas::{Canvas, ROW_HEIGHT};
use super::span::Track;
use crate::cluster::conditions::Conditions;
use crate::cluster::event_log::{Health, RunEvent};
use crate::cluster::setup::{Setup, node_name};

/// Parts of a row's height: at the top, faults of the network; at the bottom, slots that aren't as they
/// should be.
const NETWORK_HEIGHT: f64 = 8.0;
const SLOTS_HEIGHT: f64 = 4.0;

/// The CSS class of something, and its text.
type Appearance = (&'static str, String);

/// The state of a node over time.
#[derive(Default)]
struct NodeRow {
    health: Track<Appearance>,
    network: Track<Appearance>,
    claims: Track<Appearance>,
    under_replicated: Track<Appearance>,
    symbols: Vec<(u64, &'static str, &'static str)>,
}

/// The nodes of a run, also those that joined later.
fn nodes(events: &[(u64, RunEvent)]) -> BTreeSet<usize> {
    let started = events.iter().filter_map(|(_, event)| match event {
        RunEvent::Started(node) => Some(*node),
        _ => None,
    });
    started.collect()
}

pub(super) fn draw(events: &[(u64, RunEvent)], setup: &Setup, canvas: &mut Canvas) {
    canvas.title(
        "nodes",
        "green: serve; blue: catch up; yellow: serve nobody, or with fewer copies; violet: leave; \
         striped above: network, or stopped; below, blue: claim slots, red: lack copies; ▲ started, ✕ lost its \
         power, ▼ left",
    );
    for (node, row) in node_rows(events, setup) {
        canvas.row(&node_name(node), ROW_HEIGHT, |canvas, y, height| {
            let end = canvas.end_ms();
            let draw =
                |canvas: &mut Canvas, track: Track<Appearance>, (y, height), with_label: bool| {
                    for (time, (class, label)) in track.finish(end) {
                        canvas.bar(class, time, (y, height), &label);
                        if with_label {
                            canvas.label_inside(time, y + height + 2.0, &label);
                        }
                    }
                };
            draw(canvas, row.health, (y, height), false);
            draw(canvas, row.network, (y, NETWORK_HEIGHT + 3.0), true);
            draw(canvas, row.claims, (y + height - 2.0 * SLOTS_HEIGHT, SLOTS_HEIGHT), false);
            draw(canvas, row.under_replicated, (y + height - SLOTS_HEIGHT, SLOTS_HEIGHT), false);
            for (at_ms, symbol, label) in row.symbols {
                canvas.symbol("sign", at_ms, y + height - 6.0, symbol, label);
            }
        });
    }
}

fn node_rows(events: &[(u64, RunEvent)], setup: &Setup) -> BTreeMap<usize, NodeRow> {
    let mut rows: BTreeMap<usize, NodeRow> =
        nodes(events).into_iter().map(|node| (node, NodeRow::default())).collect();
    let all: Vec<usize> = rows.keys().copied().collect();
    for (at_ms, event) in events {
        let at_ms = *at_ms;
        match event {
            RunEvent::Conditions(conditions) => {
                for (node, row) in &mut rows {
                    row.network.set(at_ms, network_fault(*node, &all, conditions, setup));
                }
            }
            RunEvent::Started(node) => {
                if let Some(row) = rows.get_mut(node) {
                    row.symbols.push((at_ms, "▲", "started"));
                    row.health.set(at_ms, Some(("joining", "starts".to_owned())));
                }
            }
            RunEvent::Status(node, health) => {
                if let Some(row) = rows.get_mut(node) {
                    row.set_health(at_ms, *health);
                }
            }
            RunEvent::Draining(node) => {
                if let Some(row) = rows.get_mut(node) {
                    row.health.set(at_ms, Some(("leaving", "leaves".to_owned())));
                }
            }
            RunEvent::Killed(node) | RunEvent::Left(node) => {
                let symbol = match event {
                    RunEvent::Killed(_) => ("✕", "lost its power"),
                    _ => ("▼", "left"),
                };
                if let Some(row) = rows.get_mut(node) {
                    row.symbols.push((at_ms, symbol.0, symbol.1));
                    row.health.set(at_ms, None);
                    row.claims.set(at_ms, None);
                    row.under_replicated.set(at_ms, None);
                }
            }
            _ => {}
        }
    }
    rows
}

impl NodeRow {
    fn set_health(&mut self, at_ms: u64, health: Health) {
        let appearance = match (health.state, health.serving) {
            (NodeState::Joining | NodeState::Silent, _) => ("joining", "catches up"),
            (NodeState::Leaving, _) => ("leaving", "leaves"),
            (NodeState::Up, ServingState::Full) => ("full", "serves"),
            (NodeState::Up, ServingState::Standalone) => ("less", "serves alone"),
            (NodeState::Up, ServingState::Degraded) => ("less", "serves with fewer copies"),
            (NodeState::Up, ServingState::No) => ("not", "doesn't serve"),
        };
        self.health.set(at_ms, Some((appearance.0, appearance.1.to_owned())));
        let if_any = |slots: u32, class, label| {
            (slots > 0).then(|| (class, format!("{label} {slots} slots")))
        };
        self.claims.set(at_ms, if_any(health.claiming, "claims", "claims"));
        self.under_replicated
            .set(at_ms, if_any(health.under_replicated, "short", "lacks copies of"));
    }
}

/// The worst thing that is wrong with a node's network.
fn network_fault(
    node: usize,
    all: &[usize],
    conditions: &Conditions,
    setup: &Setup,
) -> Option<Appearance> {
    let others: Vec<usize> = all.iter().copied().filter(|other| *other != node).collect();
    let receives_from = |other: &usize| !conditions.blocked.contains(&(*other, node));
    let reaches = |other: &usize| !conditions.blocked.contains(&(node, *other));
    let format_names =
        |nodes: Vec<usize>| nodes.into_iter().map(node_name).collect::<Vec<_>>().join(" ");
    let (inbound, outbound) = (
        others.iter().filter(|o| receives_from(o)).count(),
        others.iter().filter(|o| reaches(o)).count(),
    );
    let unreachable: Vec<usize> =
        others.iter().copied().filter(|other| !receives_from(other) || !reaches(other)).collect();
    let slow: Vec<usize> = others
        .iter()
        .copied()
        .filter(|other| conditions.extra_latency_ms.contains_key(&(node, *other)))
        .collect();
    Some(match (inbound, outbound) {
        _ if conditions.paused.contains(&node) => ("cut", "stopped".to_owned()),
        _ if conditions.stalled.contains(&node) => ("cut", "stands still".to_owned()),
        (0, 0) => ("cut", "cut off".to_owned()),
        (0, _) => ("cut", "hears nobody".to_owned()),
        (_, 0) => ("cut", "is heard by nobody".to_owned()),
        _ if !unreachable.is_empty() => {
            ("apart", format!("apart from {}", format_names(unreachable)))
        }
        _ if !slow.is_empty() => ("slow", format!("slow to {}", format_names(slow))),
        _ if conditions.quality != setup.network_quality => ("slow", "bad network".to_owned()),
        _ => return None,
    })
}
