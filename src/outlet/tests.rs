//! Lines stay whole, in order and counted, whatever becomes of the output.
use std::io::{BufRead as _, BufReader, pipe};

use super::*;

const WITHIN: Duration = Duration::from_secs(120);

fn gap() -> Gap {
    Box::new(|lost| format!("{lost} lost\n").into_bytes())
}

/// Reads numbered lines, and the places of those that are missing. Returns how many are missing.
fn missing(lines: impl Iterator<Item = String>, all: u64) -> u64 {
    let (mut next, mut missing) = (0, 0);
    for line in lines {
        match line.strip_suffix(" lost") {
            Some(lost) => {
                let lost: u64 = lost.parse().expect("a number");
                missing += lost;
                next += lost;
            }
            None => {
                let number = line.split(' ').next().and_then(|word| word.parse::<u64>().ok());
                assert_eq!(number, Some(next), "{line:.80}");
                assert!(line.ends_with(" end"), "{line:.80}");
                next += 1;
            }
        }
        if next == all {
            break;
        }
    }
    assert_eq!(next, all);
    missing
}

/// A disk with room for so many more bytes.
#[derive(Clone, Default)]
struct Disk(Arc<Mutex<(Vec<u8>, usize)>>);

impl Write for Disk {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (file, room) = &mut *self.0.lock().unwrap();
        let taken = bytes.len().min(*room);
        *room -= taken;
        file.extend(&bytes[..taken]);
        if taken == 0 { Err(ErrorKind::StorageFull.into()) } else { Ok(taken) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_reader_that_stands_still_holds_nobody_up() {
    const ALL: u64 = 50_000;
    let (reader, writer) = pipe().unwrap();
    let outlet = Outlet::to(writer, "log", gap()).unwrap();
    for number in 0..ALL {
        // Some are longer than what a pipe takes as a whole.
        let filling = if number % 100 == 0 { 5_000 } else { 100 };
        outlet.push(format!("{number} {} end\n", "x".repeat(filling)).as_bytes());
    }
    outlet.flush(Duration::from_millis(10));
    // It knows, so it doesn't wait again.
    outlet.flush(Duration::MAX);
    let lost = outlet.lost();
    assert!(lost > 0 && lost < ALL, "{lost}");
    assert_eq!(missing(BufReader::new(reader).lines().map(Result::unwrap), ALL), lost);
}

#[test]
fn a_full_disk_costs_the_lines_that_come_meanwhile() {
    let disk = Disk::default();
    let outlet = Outlet::start(disk.clone(), "log", gap()).unwrap();
    let push = |number, room| {
        disk.0.lock().unwrap().1 += room;
        outlet.push(format!("{number} end\n").as_bytes());
        outlet.flush(WITHIN);
    };
    push(0, 8); // two bytes more than the line
    push(1, 0); // cut after two bytes
    push(2, 0);
    push(3, 6); // room for the rest of line 1, and for two bytes of the line that tells
    push(4, 0);
    push(5, 1_000);
    let text = String::from_utf8(disk.0.lock().unwrap().0.clone()).unwrap();
    assert_eq!(text, "0 end\n1 end\n1 lost\n2 lost\n5 end\n");
    assert_eq!(missing(text.lines().map(str::to_owned), 6), outlet.lost());
}

#[test]
fn lines_for_a_reader_that_is_gone_are_lost_at_once() {
    let (reader, writer) = pipe().unwrap();
    drop(reader);
    let outlet = Outlet::to(writer, "log", gap()).unwrap();
    outlet.push(b"one\ntwo\n");
    outlet.flush(WITHIN);
    assert_eq!(outlet.lost(), 2);
}

#[test]
fn text_goes_out_by_lines() {
    let disk = Disk::default();
    disk.0.lock().unwrap().1 = 100;
    let mut lines = LineWriter::new(Outlet::start(disk.clone(), "out", gap()).unwrap(), WITHIN);
    write!(lines, "a {}\nb", 1).unwrap();
    lines.flush().unwrap();
    assert_eq!(disk.0.lock().unwrap().0, b"a 1\n");
    writeln!(lines, " 2").unwrap();
    lines.flush().unwrap();
    assert_eq!(disk.0.lock().unwrap().0, b"a 1\nb 2\n");
}
