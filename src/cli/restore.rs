//! `orbweb restore`: loads a backup file into a running cluster. Everything that can be checked is checked before the
//! first write.
mod marker;
mod plan;

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use humantime_serde::re::humantime::format_rfc3339_seconds;

use super::backup::cluster::{Cluster, ClusterFlags};
use super::backup::contents::{Contents, Counts, read_from_start};
use super::backup::now_ms;
use super::backup::progress::Progress;
use crate::cli::CommandResult;
use marker::Marker;
use orbweb_config::ProcessEnv;
use orbweb_protocol::backup::Entry;
use orbweb_protocol::backup::api::{BATCH_BYTES, BackupRequest, RestoreRequest, WRITES_MAX};
use orbweb_protocol::value::KeySpace;
use orbweb_runtime::files::open_file;
use plan::Plan;

/// The end of the year 9999, in Unix milliseconds. Later times can't be formatted.
const TIME_MS_MAX: u64 = 253_402_300_799_000;

#[derive(Args, Debug)]
pub(super) struct RestoreFlags {
    /// A file that `orbweb backup` has written
    #[arg(id = "backup_file", value_name = "FILE")]
    file: PathBuf,
    /// Only verify the file and show what it contains; needs no cluster
    #[arg(long)]
    check: bool,
    /// Restore even if the cluster has data; that data is kept wherever it differs from the backup
    #[arg(long)]
    merge: bool,
    /// Don't count the time since the backup towards TTLs
    #[arg(long)]
    pause_ttl: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

/// The counts of a restore.
#[derive(Default)]
struct Restored {
    /// The entries that hadn't expired.
    counts: Counts,
    expired: u64,
    skipped: u64,
}

pub(super) fn restore(
    flags: &RestoreFlags,
    env: &ProcessEnv,
    out: &mut dyn Write,
) -> CommandResult {
    let name = flags.file.display();
    let refused = || match flags.check {
        true => name.to_string(),
        false => format!("nothing was restored from {name}"),
    };
    let clock = if flags.pause_ttl { || 0 } else { now_ms };
    let file = open_file(File::options().read(true), &flags.file).with_context(refused)?;
    let (mut plan, mut live_bytes) = (Plan::new(clock()), 0);
    let contents = Contents::verify_with(&file, |entry, read_at_ms| {
        let write = plan.write(entry, read_at_ms, 0);
        live_bytes += write.map_or(0, |write| write.entry.size_bytes() as u64);
    });
    let contents = contents.with_context(refused)?;
    let header = &contents.header;
    let time = UNIX_EPOCH + Duration::from_millis(header.started_at_ms.min(TIME_MS_MAX));
    let (time, version) = (format_rfc3339_seconds(time), &header.version);
    writeln!(out, "{name} is intact, written by {version} at {time}: {}", contents.counts)?;
    if flags.check {
        return Ok(ExitCode::SUCCESS);
    }

    let cluster = flags.cluster.connect(env).with_context(refused)?;
    let marker = Marker::new(&cluster, header.id);
    let is_repeated =
        check_cluster(&cluster, &marker, flags.merge, live_bytes).with_context(refused)?;
    if is_repeated {
        writeln!(out, "continuing an interrupted restore of this file")?;
    }
    let restored = marker.set_if_absent(clock()).and_then(|first_attempt_ms| {
        let restored =
            copy_entries(&file, &contents, Plan::new(first_attempt_ms), clock, &cluster)?;
        if let Some(cause) = cluster.possible_data_loss(cluster.abandoned_at_start())? {
            bail!(cause);
        }
        marker.remove().map(|()| restored)
    });
    let restored =
        restored.context("the restore is incomplete; run the same command again to continue")?;
    print_result(&restored, out)?;
    Ok(ExitCode::SUCCESS)
}

/// Fails unless the cluster can take the backup, whose unexpired entries have `live_bytes`. Returns whether an earlier
/// attempt was interrupted.
fn check_cluster(
    cluster: &Cluster,
    marker: &Marker<'_>,
    merge: bool,
    live_bytes: u64,
) -> anyhow::Result<bool> {
    // This checks the key's permissions.
    cluster.restore(&RestoreRequest { backup: 0, writes: Vec::new() })?;
    let (has_data, is_repeated) = (has_data(cluster)?, marker.exists()?);
    ensure!(
        !has_data || is_repeated || merge,
        "the cluster isn't empty: use a new one, or pass --merge to add what this one doesn't have"
    );
    // The real need is higher, and depends on the version of the nodes.
    let needed = live_bytes.saturating_mul(cluster.copies() as u64);
    let limits = cluster.nodes.iter().map(|node| node.memory_max_bytes.unwrap_or(u64::MAX));
    let available = limits.fold(0, u64::saturating_add);
    ensure!(
        needed <= available || cluster.nodes.is_empty(),
        "the cluster is too small: the data needs more than {} MiB with its replicas, but all nodes together have {} MiB; add nodes, or raise `memory_max`",
        needed >> 20,
        available >> 20,
    );
    Ok(is_repeated)
}

fn has_data(cluster: &Cluster) -> anyhow::Result<bool> {
    let mut next = Some(BackupRequest::default());
    while let Some(request) = next {
        let response = cluster.export(&request)?;
        if !response.entries.iter().all(is_internal) {
            return Ok(true);
        }
        next = response.next;
    }
    Ok(false)
}

/// Whether nodes store an entry for themselves, such as a script that an application loads when it starts.
fn is_internal(entry: &Entry) -> bool {
    matches!(entry, Entry::Value { key, .. } if matches!(key.space(), KeySpace::Database(KeySpace::DATABASES..)))
}

/// Sends the entries in batches. A batch is committed before the next one is sent.
fn copy_entries(
    file: &File,
    contents: &Contents,
    mut plan: Plan,
    clock: fn() -> u64,
    cluster: &Cluster,
) -> anyhow::Result<Restored> {
    let (mut reader, header) = read_from_start(file)?;
    ensure!(header == contents.header, "the file has changed since it was verified");
    let (mut restored, mut progress, mut sent) = (Restored::default(), Progress::new("restore"), 0);
    while let Some(block) = reader.next_block()? {
        let mut entries = block.entries.into_iter();
        while entries.len() > 0 {
            let (mut writes, mut bytes, now_ms) = (Vec::new(), 0, clock());
            while writes.len() < WRITES_MAX && bytes < BATCH_BYTES {
                let Some(entry) = entries.next() else { break };
                let write = plan.write(entry, block.read_at_ms, now_ms);
                restored.expired += u64::from(write.is_none());
                if let Some(write) = &write {
                    restored.counts.add(&write.entry);
                }
                bytes += write.as_ref().map_or(0, |write| write.entry.size_bytes());
                writes.extend(write);
            }
            sent += writes.len() as u64;
            restored.skipped +=
                cluster.restore(&RestoreRequest { backup: header.id, writes })?.skipped;
        }
        progress.update(reader.offset(), contents.file_bytes, sent);
    }
    Ok(restored)
}

fn print_result(
    Restored { counts, expired, skipped }: &Restored,
    out: &mut dyn Write,
) -> std::io::Result<()> {
    writeln!(out, "restored {counts}")?;
    if *skipped > 0 {
        writeln!(
            out,
            "note: for {skipped} of these entries, the cluster had data already, and kept it"
        )?;
    }
    if *expired > 0 {
        writeln!(
            out,
            "note: the TTL of {expired} more has run out since the backup; --pause-ttl restores such entries, too"
        )?;
    }
    if counts.has_users() {
        writeln!(
            out,
            "note: users who don't connect within `session.ttl` lose their attributes and subscriptions"
        )?;
    }
    Ok(())
}
