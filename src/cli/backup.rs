//! `orbweb backup`: writes the data of a running cluster into a file. The file gets its name only when it is complete and
//! has been read back. The submodules are shared with `orbweb restore`.
pub(super) mod cluster;
pub(super) mod contents;
mod partial_file;
pub(super) mod progress;

use std::collections::BTreeSet;
use std::io::{BufWriter, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::Args;

use crate::cli::CommandResult;
use cluster::{Cluster, ClusterFlags};
use contents::{Contents, plural};
use orbweb_config::ProcessEnv;
use orbweb_protocol::backup::api::BackupRequest;
use orbweb_protocol::backup::file::{Block, Header, Writer};
use orbweb_protocol::time::wall_time;
use partial_file::PartialFile;
use progress::Progress;

/// The file is written, but the cluster may have lost data that is missing in it.
const EXIT_INCOMPLETE: u8 = 3;

#[derive(Args, Debug)]
pub(super) struct BackupFlags {
    /// The file to write; it must not exist
    #[arg(id = "backup_file", value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(super) fn backup(flags: &BackupFlags, env: &ProcessEnv, out: &mut dyn Write) -> CommandResult {
    let name = flags.file.display();
    let failed = || format!("{name} was not written");
    let file = PartialFile::create(&flags.file).with_context(failed)?;
    let cluster = flags.cluster.connect(env).with_context(failed)?;
    let changed_slots = copy_entries(&cluster, file.handle()).with_context(failed)?;
    let data_loss = cluster.possible_data_loss(0).with_context(failed)?;
    let contents = Contents::verify(file.handle()).with_context(failed)?;
    file.persist().with_context(failed)?;
    writeln!(out, "wrote {name}, {} bytes: {}", contents.file_bytes, contents.counts)?;
    if changed_slots > 0 {
        let slots = plural(changed_slots as u64, "large slot");
        writeln!(
            out,
            "note: the values of {slots} changed between two reads, so the file may have only a part of a transaction"
        )?;
    }
    let Some(cause) = data_loss else { return Ok(ExitCode::SUCCESS) };
    writeln!(out, "warning: the file may be incomplete, so keep the previous backup: {cause}")?;
    Ok(ExitCode::from(EXIT_INCOMPLETE))
}

/// Writes the whole backup. Returns the number of slots whose values changed between two pages.
fn copy_entries(cluster: &Cluster, file: impl Write) -> anyhow::Result<usize> {
    let started_at_ms = now_ms();
    let id = u128::from(started_at_ms) << 64 | u128::from(rand::random::<u64>());
    let header = Header { id, started_at_ms, version: env!("CARGO_PKG_VERSION").to_owned() };
    let mut writer = Writer::new(BufWriter::new(file), header)?;
    let (mut progress, mut changed_slots) = (Progress::new("backup"), BTreeSet::new());
    let (mut next, mut slots, mut entries) = (Some(BackupRequest::default()), None, 0);
    while let Some(request) = next {
        let response = cluster.export(&request)?;
        ensure!(
            *slots.get_or_insert(response.slots) == response.slots,
            "the number of slots has changed: the address leads to more than one cluster"
        );
        entries += response.entries.len() as u64;
        if !response.entries.is_empty() {
            writer.write(Block { read_at_ms: now_ms(), entries: response.entries })?;
        }
        changed_slots.extend(response.changed_slots);
        next = response.next;
        let done = next.as_ref().map_or(response.slots, |next| next.slot);
        progress.update(done.into(), response.slots.into(), entries);
    }
    writer.finish()?;
    Ok(changed_slots.len())
}

/// The wall-clock time in Unix milliseconds.
pub(super) fn now_ms() -> u64 {
    wall_time().as_millis() as u64
}
