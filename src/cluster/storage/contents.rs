//! Reads a data directory, and checks that this node may use it.
use std::path::Path;

use super::{DataDirError, segment_path};
use orbweb_protocol::disk::SegmentError;
use orbweb_wal::{DataDirContents, LogFiles};

/// Like [`DataDirContents::read`], but also fails if a newer version wrote one of the files.
pub fn load(files: &impl LogFiles, dir: &Path) -> Result<DataDirContents, DataDirError> {
    let io_error = |cause| DataDirError::Io { path: dir.to_owned(), cause };
    let contents = DataDirContents::read(files).map_err(io_error)?;
    let newer = contents
        .corrupt
        .iter()
        .find(|(_, error)| matches!(error, SegmentError::UnsupportedFormat(_)));
    match newer {
        None => Ok(contents),
        Some((number, error)) => Err(DataDirError::UnsupportedFormat {
            path: segment_path(dir, *number),
            error: error.clone(),
        }),
    }
}

/// Like [`load`], but also fails if the files belong to a different cluster. Blank files belong to none: a node that was
/// refused for its settings starts once they are corrected.
pub fn load_for_cluster(
    files: &mut impl LogFiles,
    dir: &Path,
    cluster: &str,
    slots: u16,
) -> Result<DataDirContents, DataDirError> {
    let contents = load(files, dir)?;
    let foreign = contents.headers.iter().find(|it| it.cluster != cluster || it.slots != slots);
    match foreign {
        None => Ok(contents),
        Some(_) if contents.is_blank() => contents
            .discard(files)
            .map_err(|cause| DataDirError::Io { path: dir.to_owned(), cause }),
        Some(header) => Err(DataDirError::OtherCluster {
            path: dir.to_owned(),
            cluster: header.cluster.clone(),
            slots: header.slots,
        }),
    }
}
