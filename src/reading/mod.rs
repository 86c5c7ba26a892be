//! Reads files that an operator names. A pipe or a device in the place of a file could keep the reader waiting for ever,
//! without a word. [`text`] reads them as people and editors save them.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod text;

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::{FileTypeExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::OFlags;
use rustix::io::Errno;

/// How long a pipe may give nothing: behind it may be a program that asks for a password.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Opens a file as the options say, and refuses what isn't one.
pub fn open_file(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    match open(options, path) {
        Ok(file) if file.metadata()?.is_file() => Ok(file),
        // Nobody reads the pipe that was to be written.
        Err(error) if error.raw_os_error() != Some(Errno::NXIO.raw_os_error()) => Err(error),
        _ => Err(io::Error::new(
            ErrorKind::InvalidInput,
            "it is a pipe, a device or a folder, not a file",
        )),
    }
}

/// All bytes of a file, or of a pipe such as `/dev/stdin` or `<(command)`, if they aren't more than `bytes_max`.
pub fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    read_within(path, bytes_max, SILENCE_MAX)
}

fn read_within(path: &Path, bytes_max: u64, silence_max: Duration) -> io::Result<Vec<u8>> {
    let file = open(File::options().read(true), path)?;
    let kind = file.metadata()?.file_type();
    let mut rest = (&file).take(bytes_max + 1);
    let mut bytes = Vec::new();
    loop {
        if !kind.is_file() {
            await_news(&file, silence_max)?;
        }
        match rest.read_to_end(&mut bytes) {
            Ok(_) if bytes.len() as u64 > bytes_max => {
                return Err(io::Error::other(format!("it is longer than {bytes_max} bytes")));
            }
            Ok(_) if bytes.is_empty() && kind.is_fifo() => {
                return Err(io::Error::other("it is an empty pipe; a pipe can be read only once"));
            }
            Ok(_) => return Ok(bytes),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}

/// Opens without waiting for the other end of a pipe.
fn open(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    options.custom_flags(OFlags::NONBLOCK.bits().cast_signed()).open(path)
}

/// Waits until a pipe has more, or has ended.
fn await_news(file: &File, silence_max: Duration) -> io::Result<()> {
    let longest = Timespec::try_from(silence_max).map_err(io::Error::other)?;
    match poll(&mut [PollFd::new(file, PollFlags::IN)], Some(&longest)) {
        Ok(0) => {
            let seconds = silence_max.as_secs();
            let text =
                format!("it is a pipe or a device, and nothing came from it for {seconds} s");
            Err(io::Error::new(ErrorKind::TimedOut, text))
        }
        Ok(_) | Err(Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

// `mknodat` makes the pipes, and macOS lacks it.
#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::path::PathBuf;
    use std::thread;

    use rustix::fs::{CWD, FileType, Mode, mknodat};
    use tempfile::TempDir;

    use super::*;

    fn pipe(folder: &TempDir) -> PathBuf {
        let path = folder.path().join("pipe");
        mknodat(CWD, &path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).expect("a pipe");
        path
    }

    #[test]
    fn a_pipe_is_no_file_whether_it_is_read_or_written() {
        let folder = TempDir::new().expect("a folder");
        let path = pipe(&folder);
        for options in [File::options().read(true), File::options().append(true)] {
            let error = open_file(options, &path).expect_err("a pipe").to_string();
            assert!(error.contains("not a file"), "{error}");
        }
        assert!(open_file(File::options().read(true), folder.path()).is_err());
        assert!(open_file(File::options().read(true), Path::new("Cargo.toml")).is_ok());
    }

    #[test]
    fn a_pipe_is_read_to_its_end_and_a_silent_one_is_given_up() {
        let folder = TempDir::new().expect("a folder");
        let path = pipe(&folder);
        let error = read_within(&path, 9, Duration::from_millis(1)).expect_err("nobody writes");
        assert!(error.to_string().contains("nothing came"), "{error}");
        for (text, fits) in [("", false), ("two\nlines", true), ("ten bytes!", false)] {
            let to = path.clone();
            let writer = thread::spawn(move || std::fs::write(to, text));
            let came = read(&path, 9);
            assert_eq!(came.ok(), fits.then(|| text.as_bytes().to_vec()), "{text}");
            writer.join().expect("no panic").expect("a reader");
        }
    }

    #[test]
    fn devices_end_at_the_limit() {
        assert_eq!(read(Path::new("/dev/null"), 9).expect("nothing"), b"");
        assert!(read(Path::new("/dev/zero"), 9).is_err());
    }
}
