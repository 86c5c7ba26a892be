//! Tests that lines stay whole, ordered and counted, whatever happens to the output.
use std::io::{BufRead as _, BufReader, pipe};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(120);

fn loss_notice() -> LossNotice {
    Box::new(|lost| format!("{lost} lost\n").into_bytes())
}

/// Checks numbered lines and the loss notices between them. Returns the number of lost lines.
fn count_missing(lines: impl Iterator<Item = String>, total: u64) -> u64 {
    let (mut next, mut missing) = (0, 0);
    for line in lines {
        match line.strip_suffix(" lost") {
            Some(lost) => {
                let lost: u64 = lost.parse().expect("a number");
                missing += lost;
                next += lost;
            }
            None => {
                let number = line.split(' ').next().and_then(|token| token.parse::<u64>().ok());
                assert_eq!(number, Some(next), "{line:.80}");
                assert!(line.ends_with(" end"), "{line:.80}");
                next += 1;
            }
        }
        if next == total {
            break;
        }
    }
    assert_eq!(next, total);
    missing
}

/// A disk with its content and its free space in bytes.
#[derive(Clone, Default)]
struct FakeDisk(Arc<Mutex<(Vec<u8>, usize)>>);

impl Write for FakeDisk {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (file, free) = &mut *self.0.lock().unwrap();
        let written = bytes.len().min(*free);
        *free -= written;
        file.extend(&bytes[..written]);
        if written == 0 { Err(ErrorKind::StorageFull.into()) } else { Ok(written) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_stalled_reader_does_not_block_the_caller() {
    const TOTAL: u64 = 50_000;
    let (reader, writer) = pipe().unwrap();
    let writer = NonBlockingWriter::new(writer, "log", loss_notice()).unwrap();
    for number in 0..TOTAL {
        // Some lines are longer than an atomic pipe write.
        let padding = if number % 100 == 0 { 5_000 } else { 100 };
        writer.push(format!("{number} {} end\n", "x".repeat(padding)).as_bytes());
    }
    writer.flush(Duration::from_millis(10));
    // The first flush timed out, so this one returns immediately.
    writer.flush(Duration::MAX);
    let lost = writer.lost();
    assert!(lost > 0 && lost < TOTAL, "{lost}");
    assert_eq!(count_missing(BufReader::new(reader).lines().map(Result::unwrap), TOTAL), lost);
}

#[test]
fn lines_are_lost_only_while_the_disk_is_full() {
    let disk = FakeDisk::default();
    let writer = NonBlockingWriter::spawn(disk.clone(), "log", loss_notice()).unwrap();
    let push = |number, free| {
        disk.0.lock().unwrap().1 += free;
        writer.push(format!("{number} end\n").as_bytes());
        writer.flush(TIMEOUT);
    };
    push(0, 8); // two bytes more than the line
    push(1, 0); // the write stops after two bytes
    push(2, 0);
    push(3, 6); // space for the rest of line 1, and for two bytes of the loss notice
    push(4, 0);
    push(5, 1_000);
    let text = String::from_utf8(disk.0.lock().unwrap().0.clone()).unwrap();
    assert_eq!(text, "0 end\n1 end\n1 lost\n2 lost\n5 end\n");
    assert_eq!(count_missing(text.lines().map(str::to_owned), 6), writer.lost());
}

#[test]
fn lines_for_a_closed_pipe_are_lost_immediately() {
    let (reader, writer) = pipe().unwrap();
    drop(reader);
    let writer = NonBlockingWriter::new(writer, "log", loss_notice()).unwrap();
    writer.push(b"one\ntwo\n");
    writer.flush(TIMEOUT);
    assert_eq!(writer.lost(), 2);
}

#[test]
fn the_line_writer_passes_on_only_whole_lines() {
    let disk = FakeDisk::default();
    disk.0.lock().unwrap().1 = 100;
    let mut lines = LineWriter::new(
        NonBlockingWriter::spawn(disk.clone(), "out", loss_notice()).unwrap(),
        TIMEOUT,
    );
    write!(lines, "a {}\nb", 1).unwrap();
    lines.flush().unwrap();
    assert_eq!(disk.0.lock().unwrap().0, b"a 1\n");
    writeln!(lines, " 2").unwrap();
    lines.flush().unwrap();
    assert_eq!(disk.0.lock().unwrap().0, b"a 1\nb 2\n");
}
