//! A human-readable summary of a data directory.
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use humantime_serde::re::humantime::format_duration;

use super::{DataDir, DataDirError, contents, segment_path};
use orbweb_wal::DataDirContents;

/// Describes a directory, and changes nothing in it.
pub fn describe(dir: &Path) -> Result<String, DataDirError> {
    let DataDirContents { mut on_disk, headers, corrupt, bytes, has_lost_records, .. } =
        contents::load(&DataDir::read_only(dir), dir)?;
    on_disk.expire();
    let corrupt_lines = corrupt.iter().map(|(number, error)| {
        format!("{:<13}{}: {error}\n", "damaged", segment_path(dir, *number).display())
    });
    let corrupt_lines: String = corrupt_lines.collect();
    let Some(header) = headers.last() else {
        return Ok(format!("{} contains no readable data\n{corrupt_lines}", dir.display()));
    };
    let non_empty_slots = || on_disk.slot_data().filter(|(_, slot_data)| !slot_data.is_empty());
    let streams: usize = non_empty_slots().map(|(_, slot_data)| slot_data.stream_count()).sum();
    let entries = non_empty_slots()
        .flat_map(|(_, slot_data)| slot_data.streams())
        .map(|(_, stream)| stream.len());
    let users: usize = non_empty_slots().map(|(_, slot_data)| slot_data.users().count()).sum();
    let cluster_time = format_duration(Duration::from_millis(on_disk.cluster_time_ms));
    let members: Vec<&str> = on_disk.members.all().into_iter().map(|name| name.as_str()).collect();
    let mut text = String::new();
    let mut line = |name: &str, value: &dyn std::fmt::Display| {
        writeln!(text, "{name:<13}{value}").expect("writing to a string never fails");
    };
    line("format", &header.format);
    line("cluster", &header.cluster);
    if let Some(cluster) = on_disk.members.identity.cluster {
        line("cluster id", &cluster);
    }
    line("node", &header.node);
    line("members", &members.join(", "));
    line("lived", &cluster_time);
    line("slots", &format!("{} of {}", non_empty_slots().count(), header.slots));
    line("streams", &streams);
    line("publications", &entries.sum::<usize>());
    line("users", &users);
    line("bytes", &bytes);
    line(
        "complete",
        &if has_lost_records {
            "no: synced records may be lost"
        } else if on_disk.stopped_cleanly {
            "yes"
        } else {
            "no: the node was killed, or is still running"
        },
    );
    Ok(text + &corrupt_lines)
}
