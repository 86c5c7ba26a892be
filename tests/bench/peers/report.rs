//! Reports the results as a table and as JSON: medians over the rounds, and ratios within each round.
use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::Result;
use serde_json::{Value, json};

use crate::measure::{Latency, Run};
use crate::options::Options;
use crate::scenario::{Scenario, Workload};
use crate::systems::SystemKind;
use crate::usage;

/// All runs so far.
pub(crate) struct Report {
    systems: Vec<SystemKind>,
    seconds: u32,
    rounds: u32,
    /// The number of available cores.
    cores: usize,
    /// Whether the generator has a dedicated core.
    generator_isolated: bool,
    load_before: f64,
    scenarios: Vec<Scenario>,
    runs: BTreeMap<(&'static str, SystemKind), Vec<Run>>,
}

impl Report {
    pub(crate) fn new(options: &Options) -> Result<Self> {
        Ok(Self {
            systems: options.system.clone(),
            seconds: options.seconds,
            rounds: options.rounds,
            cores: std::thread::available_parallelism()?.get(),
            generator_isolated: options.apart,
            load_before: usage::load(),
            scenarios: options.scenarios(),
            runs: BTreeMap::new(),
        })
    }

    pub(crate) fn add(&mut self, scenario: &Scenario, system: SystemKind, run: Run) {
        self.runs.entry((scenario.name, system)).or_default().push(run);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// The systems that have run a scenario.
    fn systems_of(&self, scenario: &Scenario) -> Vec<SystemKind> {
        let has_run = |system: &SystemKind| !self.runs(scenario, *system).is_empty();
        self.systems.iter().copied().filter(has_run).collect()
    }

    /// Formats the table of one scenario.
    pub(crate) fn table(&self, scenario: &Scenario) -> String {
        let systems = self.systems_of(scenario);
        let mut header = vec!["".to_owned(), unit(scenario).to_owned(), "min – max".to_owned()];
        header.extend(systems.iter().map(|system| format!("÷ {system}")));
        header.extend(columns(scenario).map(str::to_owned));
        let mut rows = vec![header];
        for &system in &systems {
            let costs = self.costs(scenario, system);
            let (min, max) = (minimum(&costs), maximum(&costs));
            let mut row = vec![
                system.to_string(),
                format_number(median(&costs)),
                format!("{} – {}", format_number(min), format_number(max)),
            ];
            row.extend(
                systems.iter().map(|&other| format_number(self.ratio(scenario, system, other))),
            );
            row.extend(cells(scenario, self.runs(scenario, system)));
            rows.push(row);
        }
        let (name, title) = (scenario.name, self.title(scenario));
        format!("\n{name}: {title} ({} clients)\n{}", scenario.members, format_table(&rows))
    }

    fn title(&self, scenario: &Scenario) -> String {
        let suffix =
            if self.generator_isolated { "; the generator has a dedicated core" } else { "" };
        format!("{}{suffix}", scenario.title)
    }

    /// Serializes all results, including each run.
    pub(crate) fn json(&self) -> Result<String> {
        let done = |scenario: &&Scenario| !self.systems_of(scenario).is_empty();
        let scenarios = self.scenarios.iter().filter(done).map(|scenario| {
            let measured = self.systems_of(scenario);
            let systems = measured.iter().map(|&system| {
                let ratios = measured.iter().map(|&other| {
                    (other.to_string(), rounded(self.ratio(scenario, system, other)))
                });
                let runs = self.runs(scenario, system);
                json!({
                    "system": system.to_string(),
                    "cost": rounded(median(&self.costs(scenario, system))),
                    "ratios": ratios.collect::<BTreeMap<_, _>>(),
                    "exact": runs.iter().all(is_exact),
                    "runs": runs.iter().map(|run| run_json(scenario, run)).collect::<Vec<_>>(),
                })
            });
            json!({
                "name": scenario.name,
                "title": self.title(scenario),
                "clients": scenario.members,
                "unit": unit(scenario),
                "systems": systems.collect::<Vec<_>>(),
            })
        });
        let all = json!({
            "machine": {"cores": self.cores, "load_before": self.load_before, "load_after": usage::load()},
            "seconds": self.seconds,
            "rounds": self.rounds,
            "generator_apart": self.generator_isolated,
            "scenarios": scenarios.collect::<Vec<_>>(),
        });
        Ok(serde_json::to_string_pretty(&all)? + "\n")
    }

    /// Describes the scenarios in which Orbweb's deliveries differed from the expected ones. Empty if there are none.
    pub(crate) fn delivery_mismatches(&self) -> String {
        let describe = |(key, runs): (&(&str, SystemKind), &Vec<Run>)| {
            let inexact = runs.iter().find(|run| !is_exact(run))?;
            matches!(
                key.1,
                SystemKind::Orbweb
                    | SystemKind::OrbwebOne
                    | SystemKind::OrbwebProtobuf
                    | SystemKind::OrbwebPusher
                    | SystemKind::OrbwebOther
            )
            .then(|| {
                let Run { missing, extra, closed, .. } = inexact;
                format!("{}: {missing} missing, {extra} too many, {closed} closed", key.0)
            })
        };
        self.runs.iter().filter_map(describe).collect::<Vec<_>>().join("; ")
    }

    fn runs(&self, scenario: &Scenario, system: SystemKind) -> &[Run] {
        self.runs.get(&(scenario.name, system)).map_or(&[], Vec::as_slice)
    }

    fn costs(&self, scenario: &Scenario, system: SystemKind) -> Vec<f64> {
        self.runs(scenario, system).iter().map(|run| cost(scenario, run)).collect()
    }

    /// The median of the per-round ratios. Other load on the machine slows down a whole round, so it cancels out.
    fn ratio(&self, scenario: &Scenario, system: SystemKind, other: SystemKind) -> f64 {
        let (own, others) = (self.costs(scenario, system), self.costs(scenario, other));
        median(&own.iter().zip(&others).map(|(own, other)| own / other).collect::<Vec<_>>())
    }
}

fn is_exact(run: &Run) -> bool {
    run.missing == 0 && run.extra == 0 && run.closed == 0
}

/// The metric by which systems are compared.
fn cost(scenario: &Scenario, run: &Run) -> f64 {
    match scenario.workload {
        Workload::Traffic { .. } if scenario.is_one_to_one() => {
            run.cpu_us / run.publications as f64
        }
        Workload::Traffic { .. } => run.cpu_us / run.received as f64,
        Workload::Saturate => f64::from(run.highest_rate.unwrap_or_default()),
        Workload::Idle => run.memory_bytes.unwrap_or_default() as f64 / 1024.0 / run.clients as f64,
        Workload::Connect | Workload::Storm => run.cpu_us / run.clients as f64,
        Workload::Churn { .. } => mib(run.memory_bytes.unwrap_or_default()),
    }
}

fn unit(scenario: &Scenario) -> &'static str {
    match scenario.workload {
        Workload::Traffic { .. } if scenario.is_one_to_one() => "CPU µs per message",
        Workload::Traffic { .. } => "CPU µs per delivery",
        Workload::Saturate => "messages/s, higher is better",
        Workload::Idle => "KiB per connection",
        Workload::Connect => "CPU µs per connect",
        Workload::Churn { .. } => "MiB at the end",
        Workload::Storm => "CPU µs per reconnect",
    }
}

fn columns(scenario: &Scenario) -> impl Iterator<Item = &'static str> {
    let columns: &[&str] = match scenario.workload {
        Workload::Traffic { .. } | Workload::Saturate => {
            &["p50 ms", "p99 ms", "p99.9 ms", "received", "expected", ""]
        }
        Workload::Idle => &["% of a core", ""],
        Workload::Connect => &["per second", "per second per core", ""],
        Workload::Churn { .. } => &["connections", "MiB over time (12 samples)", ""],
        Workload::Storm => &["half in s", "all in s", "retries", "recovered", "expected", ""],
    };
    columns.iter().copied()
}

fn cells(scenario: &Scenario, runs: &[Run]) -> Vec<String> {
    let median_of = |metric: &dyn Fn(&Run) -> f64| {
        format_number(median(&runs.iter().map(metric).collect::<Vec<_>>()))
    };
    let sum = |metric: fn(&Run) -> u64| runs.iter().map(metric).sum::<u64>();
    let note = if runs.iter().all(is_exact) {
        String::new()
    } else {
        let (missing, extra) = (sum(|run| run.missing), sum(|run| run.extra));
        format!("NOT EXACT: {missing} missing, {extra} too many, {} closed", sum(|run| run.closed))
    };
    let mut cells = match scenario.workload {
        Workload::Traffic { .. } | Workload::Saturate => vec![
            median_of(&|run| {
                run.latency.map_or(f64::NAN, |latency| f64::from(latency.p50_us) / 1e3)
            }),
            median_of(&|run| {
                run.latency.map_or(f64::NAN, |latency| f64::from(latency.p99_us) / 1e3)
            }),
            median_of(&|run| {
                run.latency.map_or(f64::NAN, |latency| f64::from(latency.p999_us) / 1e3)
            }),
            sum(|run| run.received).to_string(),
            sum(|run| run.expected).to_string(),
        ],
        Workload::Idle => vec![median_of(&|run| run.cpu_us / run.elapsed_s / 1e4)],
        Workload::Connect => vec![
            median_of(&|run| run.clients as f64 / run.elapsed_s),
            median_of(&|run| run.clients as f64 / run.cpu_us * 1e6),
        ],
        Workload::Churn { .. } => {
            let last = runs.last().map(|run| run.memory_samples.as_slice()).unwrap_or_default();
            let samples = last.iter().map(|&bytes| format_number(mib(bytes))).collect::<Vec<_>>();
            vec![sum(|run| run.clients).to_string(), samples.join(" ")]
        }
        Workload::Storm => vec![
            median_of(&|run| {
                run.latency.map_or(f64::NAN, |latency| f64::from(latency.p50_us) / 1e6)
            }),
            median_of(&|run| run.elapsed_s),
            median_of(&|run| run.retries as f64),
            sum(|run| run.received).to_string(),
            sum(|run| run.expected).to_string(),
        ],
    };
    cells.push(note);
    cells
}

fn run_json(scenario: &Scenario, run: &Run) -> Value {
    let mut object = json!({
        "cost": rounded(cost(scenario, run)),
        "cpu_us": run.cpu_us,
        "generator_cpu_us": run.generator_cpu_us,
        "elapsed_s": rounded(run.elapsed_s),
        "clients": run.clients,
        "closed": run.closed,
        "retries": run.retries,
        "load": run.load,
    });
    if let Some(bytes) = run.memory_bytes {
        object["memory_bytes"] = bytes.into();
    }
    if !run.memory_samples.is_empty() {
        object["memory_by_time"] = json!(run.memory_samples);
    }
    if let Some(rate) = run.highest_rate {
        object["highest_rate"] = rate.into();
    }
    if run.expected > 0 {
        object["publications"] = run.publications.into();
        object["expected"] = run.expected.into();
        object["received"] = run.received.into();
        object["missing"] = run.missing.into();
        object["surplus"] = run.extra.into();
    }
    for (name, latency) in [("latency_us", run.latency), ("lateness_us", run.send_lag)] {
        if let Some(Latency { p50_us, p99_us, p999_us }) = latency {
            object[name] = json!({"p50": p50_us, "p99": p99_us, "p999": p999_us});
        }
    }
    object
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / (1024.0 * 1024.0)
}

fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    match sorted.len() {
        0 => f64::NAN,
        count if count % 2 == 1 => sorted[count / 2],
        count => f64::midpoint(sorted[count / 2 - 1], sorted[count / 2]),
    }
}

fn minimum(values: &[f64]) -> f64 {
    values.iter().copied().fold(f64::INFINITY, f64::min)
}

fn maximum(values: &[f64]) -> f64 {
    values.iter().copied().fold(f64::NEG_INFINITY, f64::max)
}

fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

/// Formats a number with about three significant digits.
fn format_number(value: f64) -> String {
    match value.abs() {
        size if size >= 100.0 => format!("{value:.0}"),
        size if size >= 10.0 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

/// Aligns the columns: the first and the last to the left, numbers to the right.
fn format_table(rows: &[Vec<String>]) -> String {
    let columns = rows.iter().map(Vec::len).max().unwrap_or_default();
    let width = |column: usize| {
        rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max()
    };
    let widths: Vec<_> = (0..columns).map(|column| width(column).unwrap_or_default()).collect();
    let mut text = String::new();
    for row in rows {
        let mut line = String::new();
        for (column, (cell, &width)) in row.iter().zip(&widths).enumerate() {
            let gap = if column == 0 { "" } else { "  " };
            let padded = if column == 0 || column + 1 == columns {
                format!("{gap}{cell:<width$}")
            } else {
                format!("{gap}{cell:>width$}")
            };
            line.push_str(&padded);
        }
        // Writing to a string can't fail.
        let _ = writeln!(text, "{}", line.trim_end());
    }
    text
}
