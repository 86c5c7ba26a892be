//! `orbweb restore`: loads a backup into a running cluster. A file is verified before the first write. A pipe can be read
//! only once, so each of its blocks is verified before it is written.
mod batches;
mod layout;
mod marker;
mod plan;

use std::fs::File;
use std::io::{BufReader, Seek as _, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use humantime_serde::re::humantime::format_rfc3339_seconds;

use super::backup::cluster::{Cluster, ClusterFlags};
use super::backup::contents::{Contents, Counts, FileReader, read_from_start};
use super::backup::progress::Progress;
use super::backup::{now_ms, pipe};
use crate::cli::CommandResult;
use batches::{Batches, StoredEntry};
use marker::Marker;
use orbweb_config::ProcessEnv;
use orbweb_protocol::backup::Entry;
use orbweb_protocol::backup::api::{BackupRequest, RestoreRequest};
use orbweb_protocol::backup::file::{Header, Reader};
use orbweb_protocol::value::KeySpace;
use orbweb_runtime::files::open_file;
use plan::Plan;

/// The end of the year 9999, in Unix milliseconds. Later times can't be formatted.
const TIME_MS_MAX: u64 = 253_402_300_799_000;

#[derive(Args, Debug)]
pub(super) struct RestoreFlags {
    /// A file that `orbweb backup` has written, or a pipe. `-` is standard input
    #[arg(id = "backup_file", value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Only verify one or more files and show what they contain; needs no cluster
    #[arg(long)]
    check: bool,
    /// Restore even if the cluster has data; that data is kept wherever it differs from the backup
    #[arg(long)]
    merge: bool,
    /// Keep the cluster's layout, even if the backup has one; --merge does, too
    #[arg(long)]
    keep_layout: bool,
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

/// A backup whose header has been read.
struct Source<'a> {
    reader: FileReader<'a>,
    header: Header,
    /// The size of a file that was verified; `None` for a pipe.
    file_bytes: Option<u64>,
}

pub(super) fn restore(
    flags: &RestoreFlags,
    env: &ProcessEnv,
    out: &mut dyn Write,
) -> CommandResult {
    if flags.check {
        return check_files(&flags.files, out);
    }
    let [path] = flags.files.as_slice() else {
        bail!("nothing was restored: name one file, or pass --check to verify several");
    };

    let name = pipe::display(path, "standard input");
    let refused = || format!("nothing was restored from {name}");
    let clock = if flags.pause_ttl { || 0 } else { now_ms };
    let (file, is_seekable) = open(path).with_context(refused)?;
    let (reader, header) = Reader::open(BufReader::new(&file)).with_context(refused)?;
    let mut live_bytes = 0;
    let source = if is_seekable {
        let mut plan = Plan::new(header.id, clock());
        let contents = Contents::read(reader, header, |entry, read_at_ms| {
            let write = plan.write(StoredEntry { entry, read_at_ms, is_continued: false }, 0);
            live_bytes += write.map_or(0, |write| write.entry.size_bytes() as u64);
        });
        let contents = contents.with_context(refused)?;
        print_intact(&name, &contents, out)?;
        Source::reread(&file, &contents).with_context(refused)?
    } else {
        writeln!(out, "{name} has a backup, {}", origin(&header))?;
        Source { reader, header, file_bytes: None }
    };

    let cluster = flags.cluster.connect(env).with_context(refused)?;
    let marker = Marker::new(&cluster, source.header.id);
    let is_repeated =
        check_cluster(&cluster, &marker, flags.merge, live_bytes).with_context(refused)?;
    if is_repeated {
        writeln!(out, "continuing an interrupted restore of this file")?;
    } else if let Some(wanted) = &source.header.layout
        && !flags.merge
        && !flags.keep_layout
    {
        layout::adopt(wanted, &cluster, out).with_context(refused)?;
    }

    let restored = marker.set_if_absent(clock()).and_then(|first_attempt_ms| {
        let plan = Plan::new(source.header.id, first_attempt_ms);
        let restored = copy_entries(source, plan, clock, &cluster)?;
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

/// Verifies every file, also after a damaged one. The error names each one that failed.
fn check_files(paths: &[PathBuf], out: &mut dyn Write) -> CommandResult {
    let mut failures = Vec::new();
    let mut printed = Ok(());
    for path in paths {
        let name = pipe::display(path, "standard input");
        match verify(path) {
            Ok(contents) => printed = printed.and(print_intact(&name, &contents, out)),
            Err(error) => failures.push(format!("{name}: {error:#}")),
        }
    }

    // A closed output gives exit code 0, so it must not hide a damaged file.
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    printed?;
    Ok(ExitCode::SUCCESS)
}

fn verify(path: &Path) -> anyhow::Result<Contents> {
    let (file, _) = open(path)?;
    let (reader, header) = Reader::open(BufReader::new(&file))?;
    Ok(Contents::read(reader, header, |_, _| {})?)
}

fn print_intact(name: &str, contents: &Contents, out: &mut dyn Write) -> std::io::Result<()> {
    writeln!(out, "{name} is intact, {}: {}", origin(&contents.header), contents.counts)
}

/// Also returns whether the input can be read twice, as standard input can if it is redirected from a file.
fn open(path: &Path) -> anyhow::Result<(File, bool)> {
    let mut file = match pipe::open_input(path)? {
        Some(pipe) => pipe,
        None => open_file(File::options().read(true), path)?,
    };
    let is_seekable = file.metadata()?.is_file() && file.stream_position()? == 0;
    Ok((file, is_seekable))
}

fn origin(header: &Header) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(header.started_at_ms.min(TIME_MS_MAX));
    format!("written by {} at {}", header.version, format_rfc3339_seconds(time))
}

impl<'a> Source<'a> {
    fn reread(file: &'a File, verified: &Contents) -> anyhow::Result<Self> {
        let (reader, header) = read_from_start(file)?;
        ensure!(header == verified.header, "the file has changed since it was verified");
        Ok(Self { reader, header, file_bytes: Some(verified.file_bytes) })
    }
}

/// Fails unless the cluster can take the backup, whose unexpired entries have at least `live_bytes`. Returns whether an
/// earlier attempt was interrupted.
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
    Source { reader, header, file_bytes }: Source<'_>,
    mut plan: Plan,
    clock: fn() -> u64,
    cluster: &Cluster,
) -> anyhow::Result<Restored> {
    let (mut restored, mut progress, mut sent) = (Restored::default(), Progress::new("restore"), 0);
    let mut batches = Batches::new(reader);
    while let Some(batch) = batches.next_batch()? {
        let (read, now_ms) = (batch.len(), clock());
        let writes: Vec<_> = batch.into_iter().filter_map(|it| plan.write(it, now_ms)).collect();
        for write in &writes {
            restored.counts.add(&write.entry);
        }
        restored.expired += (read - writes.len()) as u64;
        sent += writes.len() as u64;
        restored.skipped += cluster.restore(&RestoreRequest { backup: header.id, writes })?.skipped;
        progress.update(batches.offset(), file_bytes, sent);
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
