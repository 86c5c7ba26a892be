//! An HTML report of a run on one time axis: nodes and their network, faults, the owners of the busiest slots, and
//! client traffic. It is a single file without scripts, with a light and a dark theme.
mod canvas;
mod charts;
mod nodes;
mod owners;
mod span;

use super::Cluster;
use super::convergence::{AGREEMENT_NOTE, READY_NOTE};
use super::run_spec::RunSpec;
use crate::harness::clock;
use crate::harness::event_log::RunEvent;
use canvas::{Canvas, escape};
use span::TimeRange;

const STYLE: &str = include_str!("report/style.css");

/// Renders the report of a finished run, with the error if the run failed.
pub(super) fn render(
    spec: &RunSpec,
    disabled_rule: Option<&str>,
    cluster: &Cluster,
    failure: Option<&anyhow::Error>,
) -> String {
    let events = cluster.event_log.events();
    let history = cluster.history.borrow();
    let mut canvas = Canvas::new(clock::now_ms());
    canvas.axis();
    draw_faults(&events, &mut canvas);
    nodes::draw(&events, &cluster.setup, &mut canvas);
    let failure_text = failure.map(|reason| format!("{reason:#}")).unwrap_or_default();
    owners::draw(&events, &history, &cluster.setup, &failure_text, &mut canvas);
    charts::draw(&history, &mut canvas);
    canvas.axis();
    draw_markers(&events, failure.is_some(), &mut canvas);
    let title = format!("{}, seed {}", spec.scenario, spec.seed);
    let (class, decision) = match failure {
        None => ("passed", "passed".to_owned()),
        Some(_) => ("failed", format!("failed after {} ms: {failure_text}", clock::now_ms())),
    };
    let setup = &cluster.setup;
    let known = history.acknowledged() as u64 + history.refused;
    let unknown = (history.sent.len() as u64).saturating_sub(known);
    let summary = format!(
        "{} nodes, {} replicas, {} slots; {} clients in {} channels, {} subscriptions each; {} \
         publications sent, {} acknowledged, {} refused, {} unknown; {} received; {} positions resumed, {} gaps",
        setup.nodes,
        setup.copies,
        setup.slots,
        setup.clients,
        setup.channels,
        setup.subscriptions,
        history.sent.len(),
        history.acknowledged(),
        history.refused,
        unknown,
        history.received(),
        history.resumed,
        history.gaps()
    );
    format!(
        "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\"><title>{title}</title>\n\
         <style>{STYLE}</style>\n<h1>{title}</h1>\n<p class=\"{class}\">{}</p>\n<p>{}</p>\n{}\n\
         <p><code>{}</code></p>\n<details><summary>Event log</summary><pre>{}</pre></details>\n\
         </html>\n",
        escape(&decision),
        escape(&summary),
        canvas.finish(),
        escape(&spec.replay_command(disabled_rule)),
        escape(&format_events(&events)),
    )
}

/// Draws each step of the plan as a bar over its duration.
fn draw_faults(events: &[(u64, RunEvent)], canvas: &mut Canvas) {
    let started = events.iter().filter_map(|(at, event)| match event {
        RunEvent::StepStarted(step, label) => Some((*at, *step, label)),
        _ => None,
    });
    let started: Vec<_> = started.collect();
    if started.is_empty() {
        return;
    }
    canvas.title("faults", "the steps of the plan, by number");
    for (from, step, label) in started {
        let finished_at = events.iter().find_map(|(at, event)| match event {
            RunEvent::StepFinished(other) if *other == step => Some(*at),
            _ => None,
        });
        let time = TimeRange { from_ms: from, to_ms: finished_at.unwrap_or(canvas.end_ms()) };
        canvas.row(&step.to_string(), canvas::THIN_ROW_HEIGHT, |canvas, y, height| {
            canvas.bar("fault", time, canvas::Band { y, height }, label);
            canvas.label_beside(time, y + height, label);
        });
    }
}

/// Draws vertical markers for events that concern more than one row.
fn draw_markers(events: &[(u64, RunEvent)], failed: bool, canvas: &mut Canvas) {
    for (at, event) in events {
        match event {
            RunEvent::Killed(_) => canvas.marker("killed", *at, ""),
            RunEvent::ClientsSevered => canvas.marker("clients", *at, "clients severed"),
            RunEvent::Note(note) if note == AGREEMENT_NOTE => canvas.marker("agreed", *at, "agree"),
            RunEvent::Note(note) if note == READY_NOTE => canvas.marker("agreed", *at, "ready"),
            _ => {}
        }
    }
    if failed {
        canvas.marker("failure", canvas.end_ms(), "failed");
    }
}

fn format_events(events: &[(u64, RunEvent)]) -> String {
    let mut lines = String::new();
    for (at, event) in events.iter().filter(|(_, event)| !matches!(event, RunEvent::Owns(..))) {
        lines.push_str(&format!("{at:>8} ms  {event}\n"));
    }
    lines
}
