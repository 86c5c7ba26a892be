//! `orbweb backup`: writes the data of a running cluster into a file or a pipe. A file gets its name only when it is
//! complete and has been read back. The submodules are shared with `orbweb restore`.
pub(super) mod cluster;
pub(super) mod contents;
mod partial_file;
pub(super) mod pipe;
pub(super) mod progress;
mod report;

use std::collections::BTreeSet;
use std::io::{self, BufWriter, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use clap::Args;

use crate::cli::CommandResult;
use cluster::{Cluster, ClusterFlags, print_sanitized};
use contents::{Contents, Counts, plural};
use orbweb_config::ProcessEnv;
use orbweb_protocol::backup::Entry;
use orbweb_protocol::backup::api::BackupRequest;
use orbweb_protocol::backup::file::{Block, Header, Writer};
use orbweb_protocol::time::wall_time;
use partial_file::PartialFile;
use progress::Progress;
use report::Reporter;

/// The file is written, but the cluster may have lost data that is missing in it.
const EXIT_INCOMPLETE: u8 = 3;

#[derive(Args, Debug)]
pub(super) struct BackupFlags {
    /// The file to write; it must not exist, unless it is a pipe. `-` is standard output
    #[arg(id = "backup_file", value_name = "FILE")]
    file: PathBuf,
    /// Send the nodes the result, so that a failed or overdue backup is a finding
    #[arg(long, env = "ORBWEB_BACKUP_REPORT")]
    report: bool,
    /// With --report: the interval between runs, or 0s for the last run [default: 24h]
    #[arg(long, value_name = "DURATION", env = "ORBWEB_BACKUP_EVERY", value_parser = humantime::parse_duration)]
    every: Option<Duration>,
    #[command(flatten)]
    cluster: ClusterFlags,
}

/// The result of a backup.
struct Written {
    bytes: u64,
    counts: Counts,
    /// The number of slots whose values changed between two pages.
    changed_slots: usize,
    /// Why the cluster may have lost data.
    data_loss: Option<String>,
}

pub(super) fn backup(flags: &BackupFlags, env: &ProcessEnv, out: &mut dyn Write) -> CommandResult {
    let reporter = flags
        .report
        .then(|| Reporter::start(flags.cluster.api_client(env)?, flags.every))
        .transpose()?;
    let result = write(flags, env, out);

    if let Some(reporter) = reporter {
        reporter.finish(match &result {
            Ok(written) => written.data_loss.clone(),
            Err(error) => Some(format!("{error:#}")),
        });
    }
    Ok(result?.exit_code())
}

fn write(flags: &BackupFlags, env: &ProcessEnv, out: &mut dyn Write) -> anyhow::Result<Written> {
    let name = pipe::display(&flags.file, "standard output");
    let failed = || format!("{name} was not written");
    let Some(pipe) = pipe::open_output(&flags.file).with_context(failed)? else {
        let written = write_file(flags, env).with_context(failed)?;
        writeln!(out, "{}", written.summary(&name))?;
        return Ok(written);
    };
    let cluster = flags.cluster.connect(env).with_context(failed)?;
    let written = copy_entries(&cluster, pipe)
        .with_context(|| format!("the backup in {name} is incomplete, and can't be restored"))?;
    print_sanitized(&written.summary(&format!("to {name}")));
    Ok(written)
}

fn write_file(flags: &BackupFlags, env: &ProcessEnv) -> anyhow::Result<Written> {
    let file = PartialFile::create(&flags.file)?;
    let written = copy_entries(&flags.cluster.connect(env)?, file.handle())?;
    Contents::verify(file.handle())?;
    file.persist()?;
    Ok(written)
}

/// Writes the whole backup. The end mark comes last, so the output of a failed command is never taken for a backup.
fn copy_entries(cluster: &Cluster, file: impl Write) -> anyhow::Result<Written> {
    // No `io::Error`: for other commands a closed pipe is a success.
    let write_error = |error: io::Error| anyhow!("can't write: {error}");
    cluster.ensure_no_conversion()?;

    let started_at_ms = now_ms();
    let id = u128::from(started_at_ms) << 64 | u128::from(rand::random::<u64>());
    let layout = cluster
        .layout()
        .filter(|layout| layout.has_been_changed())
        .map(|layout| layout.current.clone());
    let header =
        Header { id, started_at_ms, version: env!("CARGO_PKG_VERSION").to_owned(), layout };
    let mut writer = Writer::new(BufWriter::new(file), header).map_err(write_error)?;
    let (mut progress, mut changed_slots) = (Progress::new("backup"), BTreeSet::new());
    let (mut next, mut slots, mut entries) = (Some(BackupRequest::default()), None, 0);
    let (mut counts, mut last_name) = (Counts::default(), None);
    while let Some(request) = next {
        let response = cluster.export(&request).map_err(|error| match &last_name {
            Some(name) => error.context(format!("in or after {name}")),
            None => error,
        })?;
        ensure!(
            *slots.get_or_insert(response.slots) == response.slots,
            "the number of slots has changed: the address leads to more than one cluster"
        );
        for entry in &response.entries {
            entry.check()?;
            counts.add(entry);
        }
        entries += response.entries.len() as u64;
        if let Some(name) = response.entries.last().map(Entry::name) {
            last_name = Some(name);
            let block = Block { read_at_ms: now_ms(), entries: response.entries };
            writer.write(block).map_err(write_error)?;
        }
        changed_slots.extend(response.changed_slots);
        next = response.next;
        let done = next.as_ref().map_or(response.slots, |next| next.slot);
        progress.update(done.into(), Some(response.slots.into()), entries);
    }
    cluster.ensure_no_conversion()?;
    let data_loss = cluster.possible_data_loss(0)?;
    let bytes = writer.finish().map_err(write_error)?;
    Ok(Written { bytes, counts, changed_slots: changed_slots.len(), data_loss })
}

impl Written {
    fn summary(&self, destination: &str) -> String {
        let mut lines = vec![format!("wrote {destination}, {} bytes: {}", self.bytes, self.counts)];
        if self.changed_slots > 0 {
            let slots = plural(self.changed_slots as u64, "large slot");
            lines.push(format!(
                "note: the values of {slots} changed between two reads, so the file may have only a part of a transaction"
            ));
        }
        if let Some(cause) = &self.data_loss {
            lines.push(format!(
                "warning: the file may be incomplete, so keep the previous backup: {cause}"
            ));
        }
        lines.join("\n")
    }

    fn exit_code(&self) -> ExitCode {
        if self.data_loss.is_some() { EXIT_INCOMPLETE.into() } else { ExitCode::SUCCESS }
    }
}

/// The wall-clock time in Unix milliseconds.
pub(super) fn now_ms() -> u64 {
    wall_time().as_millis() as u64
}
