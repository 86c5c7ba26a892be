//! One row for each node: its reported status, its network faults, and when it started and stopped.
use std::collections::{BTreeMap, BTreeSet};

use orbweb_api::{NodeState, ServingState};

use super::canvas::{Band, Canvas, ROW_HEIGHT};
use super::span::Track;
use crate::harness::conditions::{Conditions, DirectedLink};
use crate::harness::event_log::{Health, RunEvent};
use crate::harness::setup::{Setup, node_name};

/// The heights of the strips in a row: network faults at the top, claimed and under-replicated slots at the bottom.
const NETWORK_HEIGHT: f64 = 8.0;
const SLOTS_HEIGHT: f64 = 4.0;

/// A CSS class and a label.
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

/// The nodes of a run, including those that joined later.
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
        "green: serving; blue: catching up; yellow: not serving, or degraded; violet: draining; \
         top stripes: network fault or pause; bottom, blue: claiming, red: under-replicated; ▲ started, ✕ lost \
         power, ▼ left",
    );
    for (node, row) in node_rows(events, setup) {
        canvas.row(&node_name(node), ROW_HEIGHT, |canvas, y, height| {
            let end = canvas.end_ms();
            let draw =
                |canvas: &mut Canvas, track: Track<Appearance>, band: Band, with_label: bool| {
                    for (time, (class, label)) in track.finish(end) {
                        canvas.bar(class, time, band, &label);
                        if with_label {
                            canvas.label_inside(time, band.y + band.height + 2.0, &label);
                        }
                    }
                };
            draw(canvas, row.health, Band { y, height }, false);
            draw(canvas, row.network, Band { y, height: NETWORK_HEIGHT + 3.0 }, true);
            draw(
                canvas,
                row.claims,
                Band { y: y + height - 2.0 * SLOTS_HEIGHT, height: SLOTS_HEIGHT },
                false,
            );
            draw(
                canvas,
                row.under_replicated,
                Band { y: y + height - SLOTS_HEIGHT, height: SLOTS_HEIGHT },
                false,
            );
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
                    row.health.set(at_ms, Some(("joining", "starting".to_owned())));
                }
            }
            RunEvent::Status(node, health) => {
                if let Some(row) = rows.get_mut(node) {
                    row.set_health(at_ms, *health);
                }
            }
            RunEvent::Draining(node) => {
                if let Some(row) = rows.get_mut(node) {
                    row.health.set(at_ms, Some(("leaving", "draining".to_owned())));
                }
            }
            RunEvent::Killed(node) | RunEvent::Left(node) => {
                let symbol = match event {
                    RunEvent::Killed(_) => ("✕", "lost power"),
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
            (NodeState::Joining | NodeState::Silent, _) => ("joining", "catching up"),
            (NodeState::Leaving, _) => ("leaving", "draining"),
            (NodeState::Up, ServingState::Full) => ("full", "serving"),
            (NodeState::Up, ServingState::Standalone) => ("less", "standalone"),
            (NodeState::Up, ServingState::Degraded) => ("less", "degraded"),
            (NodeState::Up, ServingState::No) => ("not", "not serving"),
        };
        self.health.set(at_ms, Some((appearance.0, appearance.1.to_owned())));
        let if_any = |slots: u32, class, label| {
            (slots > 0).then(|| (class, format!("{label} {slots} slots")))
        };
        self.claims.set(at_ms, if_any(health.claiming, "claims", "claiming"));
        self.under_replicated
            .set(at_ms, if_any(health.under_replicated, "short", "under-replicated:"));
    }
}

/// The most severe network fault of a node.
fn network_fault(
    node: usize,
    all: &[usize],
    conditions: &Conditions,
    setup: &Setup,
) -> Option<Appearance> {
    let others: Vec<usize> = all.iter().copied().filter(|other| *other != node).collect();
    let receives_from =
        |other: &usize| !conditions.blocked.contains(&DirectedLink { from: *other, to: node });
    let reaches =
        |other: &usize| !conditions.blocked.contains(&DirectedLink { from: node, to: *other });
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
        .filter(|other| {
            conditions.extra_latency_ms.contains_key(&DirectedLink { from: node, to: *other })
        })
        .collect();
    Some(match (inbound, outbound) {
        _ if conditions.paused.contains(&node) => ("cut", "paused".to_owned()),
        _ if conditions.stalled.contains(&node) => ("cut", "stalled".to_owned()),
        (0, 0) => ("cut", "isolated".to_owned()),
        (0, _) => ("cut", "inbound blocked".to_owned()),
        (_, 0) => ("cut", "outbound blocked".to_owned()),
        _ if !unreachable.is_empty() => {
            ("apart", format!("partitioned from {}", format_names(unreachable)))
        }
        _ if !slow.is_empty() => ("slow", format!("slow to {}", format_names(slow))),
        _ if conditions.quality != setup.network_quality => ("slow", "bad network".to_owned()),
        _ => return None,
    })
}
