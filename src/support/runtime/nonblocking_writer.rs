//! A non-blocking, lossy line writer, for a node's log and the output of `serve` and `demo`. A dedicated thread does
//! the writing. If the disk is full, or the reading program has exited or stalls, lines are dropped and counted, and
//! the process continues.
//!
//! Lines stay whole and in order. Where lines were lost, a notice line reports how many.
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use crate::tasks::{self, lock};

/// Maximum number of queued bytes: some tens of thousands of lines.
const QUEUED_BYTES_MAX: usize = 4 << 20;
/// A buffer that grew beyond this size is shrunk.
const RETAINED_BYTES_MAX: usize = 1 << 16;
/// The kernel writes up to this many bytes to a pipe atomically (`PIPE_BUF`).
const ATOMIC_WRITE_BYTES_MAX: usize = 4096;
/// After a write, the thread polls the queue again after this delay, because waking it costs more than writing a line.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// The interval between attempts to report lost lines.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before retrying a non-blocking output that is full.
const WOULD_BLOCK_DELAY: Duration = Duration::from_millis(10);

/// Formats the notice line that reports how many lines were lost before it.
pub type LossNotice = Box<dyn Fn(u64) -> Vec<u8> + Send>;

/// A handle that queues lines for the writer thread. It never blocks on the output.
#[derive(Clone, Debug)]
pub struct NonBlockingWriter(Arc<Shared>);

#[derive(Default, Debug)]
struct Shared {
    queue: Mutex<LineQueue>,
    /// Wakes the thread.
    wake: Condvar,
    /// Signals that the thread has written its batch.
    written: Condvar,
}

#[derive(Default, Debug)]
struct LineQueue {
    lines: Vec<u8>,
    /// Number of lines dropped after `lines` because the queue was full. Later lines are dropped, too, until the thread
    /// takes the queue.
    dropped: u64,
    /// Total number of lines lost since startup.
    lost: u64,
    /// How often the thread has returned for a batch.
    batches: u64,
    /// Whether the thread must be woken for new lines.
    idle: bool,
    /// Whether a caller is waiting in a flush.
    flush_requested: bool,
    /// Whether a flush has timed out.
    stalled: bool,
}

impl NonBlockingWriter {
    /// Spawns a thread that writes to a stream such as standard error.
    pub fn new(stream: impl AsFd, name: &str, loss_notice: LossNotice) -> io::Result<Self> {
        // A blocked write must not hold a lock, as it would through `io::stderr()`.
        let file = File::from(stream.as_fd().try_clone_to_owned()?);
        Self::spawn(file, name, loss_notice)
    }

    fn spawn(
        output: impl Write + Send + 'static,
        name: &str,
        loss_notice: LossNotice,
    ) -> io::Result<Self> {
        let shared = Arc::<Shared>::default();
        let worker = Worker {
            output,
            loss_notice,
            partial_line: Vec::new(),
            unreported: 0,
            shared: shared.clone(),
        };
        tasks::spawn_optional_thread(name, move || worker.run())?;
        Ok(Self(shared))
    }

    /// Queues whole lines, or drops them if the queue is full. Never blocks on the output.
    pub fn push(&self, lines: &[u8]) {
        let mut queue = lock(&self.0.queue);
        if queue.dropped == 0 && queue.lines.len() + lines.len() <= QUEUED_BYTES_MAX {
            queue.lines.extend_from_slice(lines);
        } else {
            queue.dropped += count_lines(lines);
            queue.lost += count_lines(lines);
        }
        if std::mem::take(&mut queue.idle) {
            self.0.wake.notify_one();
        }
    }

    /// Number of lines lost since startup.
    pub fn lost(&self) -> u64 {
        lock(&self.0.queue).lost
    }

    /// Waits until the lines queued so far are written, or until the timeout. After a timeout, later calls return
    /// immediately until the output makes progress.
    pub fn flush(&self, timeout: Duration) {
        let mut queue = lock(&self.0.queue);
        queue.flush_requested = true;
        self.0.wake.notify_one();
        // The thread may still be writing an earlier batch.
        let target_batch = queue.batches + 2;
        let is_pending =
            |queue: &mut LineQueue| !(queue.idle || queue.stalled || queue.batches >= target_batch);
        let result = self.0.written.wait_timeout_while(queue, timeout, is_pending);
        let (mut queue, result) = result.unwrap_or_else(PoisonError::into_inner);
        queue.stalled |= result.timed_out();
    }
}

impl Shared {
    /// Waits for lines, up to `timeout` if given, and swaps them with the buffer that was written. Returns the number
    /// of lines dropped after them.
    fn next_batch(&self, lines: &mut Vec<u8>, timeout: Option<Duration>) -> u64 {
        lines.clear();
        lines.shrink_to(RETAINED_BYTES_MAX);
        let is_empty = |queue: &mut LineQueue| queue.lines.is_empty() && queue.dropped == 0;
        let mut queue = lock(&self.queue);
        queue.batches += 1;
        queue.stalled = false;
        let may_delay = |queue: &mut LineQueue| !queue.flush_requested;
        let delayed = self.wake.wait_timeout_while(queue, BATCH_DELAY, may_delay);
        queue = delayed.unwrap_or_else(PoisonError::into_inner).0;
        queue.idle = is_empty(&mut queue);
        self.written.notify_all();
        queue = match timeout {
            Some(timeout) => {
                let result = self.wake.wait_timeout_while(queue, timeout, is_empty);
                result.unwrap_or_else(PoisonError::into_inner).0
            }
            None => self.wake.wait_while(queue, is_empty).unwrap_or_else(PoisonError::into_inner),
        };
        (queue.idle, queue.flush_requested) = (false, false);
        std::mem::swap(&mut queue.lines, lines);
        std::mem::take(&mut queue.dropped)
    }
}

/// The state of the writer thread.
struct Worker<W> {
    output: W,
    loss_notice: LossNotice,
    /// The unwritten rest of a partially written line.
    partial_line: Vec<u8>,
    /// Number of lost lines that no notice has reported yet.
    unreported: u64,
    shared: Arc<Shared>,
}

impl<W: Write> Worker<W> {
    fn run(mut self) {
        let mut lines = Vec::new();
        loop {
            let has_pending = self.unreported > 0 || !self.partial_line.is_empty();
            let dropped = self.shared.next_batch(&mut lines, has_pending.then_some(RETRY_INTERVAL));
            let unwritten = if self.write_pending() { self.write_lines(&lines) } else { &lines };
            let lost = count_lines(unwritten);
            if lost > 0 {
                lock(&self.shared.queue).lost += lost;
            }
            self.unreported += lost + dropped;
            if lost == 0 && dropped > 0 {
                self.write_pending();
            }
        }
    }

    /// Completes a partially written line, and reports lost lines. Returns false if that can't be written.
    fn write_pending(&mut self) -> bool {
        let partial_line = std::mem::take(&mut self.partial_line);
        let done = self.write_bytes(&partial_line);
        self.partial_line = partial_line[done..].to_vec();
        if self.partial_line.is_empty() && self.unreported > 0 {
            let notice = (self.loss_notice)(self.unreported);
            if self.write_lines(&notice).is_empty() {
                self.unreported = 0;
            }
        }
        self.partial_line.is_empty() && self.unreported == 0
    }

    /// Writes lines, and returns those that weren't started. The rest of a partially written line is saved.
    fn write_lines<'a>(&mut self, lines: &'a [u8]) -> &'a [u8] {
        let (written, unwritten) = lines.split_at(self.write_bytes(lines));
        if matches!(written.last(), None | Some(b'\n')) {
            return unwritten;
        }
        let (partial_line, unwritten) = unwritten.split_at(first_line_len(unwritten));
        self.partial_line = partial_line.to_vec();
        unwritten
    }

    /// Writes as many bytes as possible, in chunks that are atomic on a pipe. Returns the number written.
    fn write_bytes(&mut self, text: &[u8]) -> usize {
        let mut done = 0;
        while done < text.len() {
            match self.output.write(next_chunk(&text[done..])) {
                Ok(0) => break,
                Ok(bytes) => done += bytes,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    thread::sleep(WOULD_BLOCK_DELAY)
                }
                Err(_) => break,
            }
        }
        done
    }
}

/// Returns the first lines that fit into one atomic pipe write, or a single longer line.
fn next_chunk(lines: &[u8]) -> &[u8] {
    let Some(start) = lines.get(..ATOMIC_WRITE_BYTES_MAX) else { return lines };
    match start.iter().rposition(|&byte| byte == b'\n') {
        Some(end) => &lines[..=end],
        None => &lines[..first_line_len(lines)],
    }
}

/// The length of the first line, including its newline.
fn first_line_len(lines: &[u8]) -> usize {
    lines.iter().position(|&byte| byte == b'\n').map_or(lines.len(), |end| end + 1)
}

fn count_lines(lines: &[u8]) -> u64 {
    lines.iter().filter(|&&byte| byte == b'\n').count() as u64
}

/// Buffers text and passes whole lines to a [`NonBlockingWriter`]. [`Write::flush`] waits briefly for them to be written.
#[derive(Debug)]
pub struct LineWriter {
    writer: NonBlockingWriter,
    buffer: Vec<u8>,
    flush_timeout: Duration,
}

impl LineWriter {
    /// Creates a line writer whose [`Write::flush`] waits at most `timeout`.
    pub fn new(writer: NonBlockingWriter, timeout: Duration) -> Self {
        Self { writer, buffer: Vec::new(), flush_timeout: timeout }
    }
}

impl Write for LineWriter {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(text);
        if let Some(end) = self.buffer.iter().rposition(|&byte| byte == b'\n') {
            self.writer.push(&self.buffer[..=end]);
            self.buffer.drain(..=end);
        }
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush(self.flush_timeout);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
