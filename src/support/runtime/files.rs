//! Reads files at paths that an operator configures, with a size limit and a timeout. A pipe or a device at such a path
//! could otherwise block the reader forever, with no error. [`text`] decodes text files as editors save them.

pub mod text;

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::{FileTypeExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::OFlags;
use rustix::io::Errno;

/// How long a pipe may be idle. The program that writes to it may be prompting for a password.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Opens a file with the given options, and refuses anything but a regular file.
pub fn open_file(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    match open_nonblocking(options, path) {
        Ok(file) if file.metadata()?.is_file() => Ok(file),
        // `ENXIO` means a pipe that is opened for writing and has no reader.
        Err(error) if error.raw_os_error() != Some(Errno::NXIO.raw_os_error()) => Err(error),
        _ => Err(io::Error::new(
            ErrorKind::InvalidInput,
            "it is a pipe, a device or a directory, not a file",
        )),
    }
}

/// Reads all bytes of a file, or of a pipe such as `/dev/stdin` or `<(command)`. Fails if there are more than
/// `bytes_max`.
pub fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    read_with_timeout(path, bytes_max, IDLE_TIMEOUT)
}

fn read_with_timeout(path: &Path, bytes_max: u64, idle_timeout: Duration) -> io::Result<Vec<u8>> {
    let file = open_nonblocking(File::options().read(true), path)?;
    let file_type = file.metadata()?.file_type();
    let mut limited = (&file).take(bytes_max + 1);
    let mut bytes = Vec::new();
    loop {
        if !file_type.is_file() {
            wait_readable(&file, idle_timeout)?;
        }
        match limited.read_to_end(&mut bytes) {
            Ok(_) if bytes.len() as u64 > bytes_max => {
                return Err(io::Error::other(format!("it is longer than {bytes_max} bytes")));
            }
            Ok(_) if bytes.is_empty() && file_type.is_fifo() => {
                return Err(io::Error::other("it is an empty pipe; a pipe can be read only once"));
            }
            Ok(_) => return Ok(bytes),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}

/// Opens a path without blocking on the other end of a pipe.
fn open_nonblocking(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    options.custom_flags(OFlags::NONBLOCK.bits().cast_signed()).open(path)
}

/// Waits until a pipe has more data or is closed.
fn wait_readable(file: &File, idle_timeout: Duration) -> io::Result<()> {
    let timeout = Timespec::try_from(idle_timeout).map_err(io::Error::other)?;
    match poll(&mut [PollFd::new(file, PollFlags::IN)], Some(&timeout)) {
        Ok(0) => {
            let seconds = idle_timeout.as_secs();
            let message = format!("it is a pipe or a device, and it sent no data for {seconds} s");
            Err(io::Error::new(ErrorKind::TimedOut, message))
        }
        Ok(_) | Err(Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

// `mknodat` creates the pipes, and macOS doesn't have it.
#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::path::PathBuf;
    use std::thread;

    use rustix::fs::{CWD, FileType, Mode, mknodat};
    use tempfile::TempDir;

    use super::*;

    fn pipe(dir: &TempDir) -> PathBuf {
        let path = dir.path().join("pipe");
        mknodat(CWD, &path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).expect("a pipe");
        path
    }

    #[test]
    fn open_file_refuses_a_pipe_for_reading_and_writing() {
        let dir = TempDir::new().expect("a directory");
        let path = pipe(&dir);
        for options in [File::options().read(true), File::options().append(true)] {
            let error = open_file(options, &path).expect_err("a pipe").to_string();
            assert!(error.contains("not a file"), "{error}");
        }
        assert!(open_file(File::options().read(true), dir.path()).is_err());
        assert!(open_file(File::options().read(true), Path::new("Cargo.toml")).is_ok());
    }

    #[test]
    fn a_pipe_is_read_until_eof_and_an_idle_one_times_out() {
        let dir = TempDir::new().expect("a directory");
        let path = pipe(&dir);
        let error = read_with_timeout(&path, 9, Duration::from_millis(1))
            .expect_err("the pipe has no writer");
        assert!(error.to_string().contains("sent no data"), "{error}");
        for (text, is_accepted) in [("", false), ("two\nlines", true), ("ten bytes!", false)] {
            let write_path = path.clone();
            let writer = thread::spawn(move || std::fs::write(write_path, text));
            let result = read(&path, 9);
            assert_eq!(result.ok(), is_accepted.then(|| text.as_bytes().to_vec()), "{text}");
            writer.join().expect("no panic").expect("a reader");
        }
    }

    #[test]
    fn reading_a_device_stops_at_the_size_limit() {
        assert_eq!(read(Path::new("/dev/null"), 9).expect("an empty read"), b"");
        assert!(read(Path::new("/dev/zero"), 9).is_err());
    }
}
