//! Compares Orbweb's cost per delivery with that of other systems, under the same workload in the same run.
//!
//! ```text
//! tests/bench/peers/setup                            installs the other systems
//! .ci/release/dist                                   builds the binary to measure
//! cargo bench --bench peers                          measures three nodes beside NATS
//! cargo bench --bench peers -- --help                lists the options
//! cargo bench --bench peers -- chart FILE.svg FILE.json…
//! ```
//!
//! One load generator speaks raw WebSocket to the nodes of each system. The systems take turns of a quarter second. The
//! generator counts deliveries by a stamp in the payload, and reads each system's resource usage from `/proc`.
//! Latencies depend on the machine's other load; the CPU time per delivery hardly does.
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a bench prints")]

mod affinity;
mod chart;
mod client_pool;
mod floor;
mod frame;
mod measure;
mod options;
mod poller;
mod ports;
mod process;
mod report;
mod scenario;
mod storm;
mod systems;
mod tls;
mod traffic;
mod usage;

use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use clap::Parser as _;

use affinity::CpuAffinity;
use options::{Command, Options};
use report::Report;
use systems::SystemKind;

fn main() -> ExitCode {
    let options = Options::parse();
    let result = match &options.command {
        Some(Command::Hold { words: args }) => process::exec_tied_to_parent(args),
        Some(Command::Floor { clients, mesh, join }) => floor::serve(*clients, *mesh, *join),
        Some(Command::Chart { svg, figures: results }) => chart::draw(svg, results),
        None => compare(&options),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn compare(options: &Options) -> Result<()> {
    process::raise_file_limit()?;
    for system in &options.system {
        system.check_installed(options).with_context(|| format!("cannot measure {system}"))?;
    }
    let mut report = Report::new(options)?;
    let affinity = options.apart.then(CpuAffinity::isolate_generator).transpose()?;
    for scenario in options.scenarios() {
        let (systems, skipped): (Vec<SystemKind>, Vec<_>) =
            options.system.iter().partition(|system| system.supports(&scenario, options));
        for system in skipped {
            eprintln!("{}: skipped for {system}, which can't run it", scenario.name);
        }
        if systems.is_empty() {
            continue;
        }
        let add = |system, run| report.add(&scenario, system, run);
        measure::run(&systems, &scenario, options, affinity.as_ref(), add)
            .context(scenario.name)?;
        println!("{}", report.table(&scenario));
        // Write after each scenario, so that a later failure doesn't lose these results.
        if let Some(file) = &options.json {
            std::fs::write(file, report.json()?).with_context(|| format!("{}", file.display()))?;
        }
    }
    ensure!(!report.is_empty(), "none of these systems can run any of these scenarios");
    let mismatches = report.delivery_mismatches();
    ensure!(
        mismatches.is_empty(),
        "orbweb did not deliver exactly what was expected: {mismatches}"
    );
    Ok(())
}
