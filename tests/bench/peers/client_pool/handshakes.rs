//! Connects the clients of a pool, and takes each through the steps of its handshake.
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use memchr::memmem;
use rustls::ClientConfig;

use super::ClientPool;

/// How long to wait for any response while clients connect.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A longer response can't be the expected one.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;
/// The bounds of the delay before a refused client retries. They are the defaults of Centrifuge's JavaScript SDK.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(500);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(20);

/// One handshake step: a message to send, and the bytes that identify its response.
pub(crate) struct Step {
    pub(crate) send: Outgoing,
    pub(crate) expect: &'static [u8],
}

/// The message that a client sends in a handshake step.
pub(crate) enum Outgoing {
    /// Fixed bytes. If they are empty, the client only waits.
    Fixed(Vec<u8>),
    /// A message built from the previous response.
    FromResponse(MessageBuilder),
}

/// Builds a message from a response.
type MessageBuilder = Box<dyn Fn(&[u8]) -> Vec<u8>>;

impl From<Vec<u8>> for Outgoing {
    fn from(message: Vec<u8>) -> Self {
        Self::Fixed(message)
    }
}

/// The server that a client connects to, and the steps by which the client joins its room.
pub(crate) struct Handshake {
    pub(crate) address: SocketAddr,
    pub(crate) tls: Option<Arc<ClientConfig>>,
    pub(crate) steps: Vec<Step>,
}

/// How clients arrive at the servers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival {
    /// The number of handshakes in progress.
    concurrency: usize,
    /// How often a client retries after a server has closed its connection.
    retries_max: u32,
}

impl Arrival {
    /// A few at a time. A refusal fails the run, because retries would distort it.
    const ORDERLY: Self = Self { concurrency: 64, retries_max: 0 };
    /// A few at a time, for clients whose connects aren't measured.
    pub(crate) const RETRYING: Self = Self { retries_max: 10, ..Self::ORDERLY };
    /// With more at a time, a listen backlog would overflow, and the generator would wait for the kernel's retries.
    pub(crate) const STORM: Self = Self { concurrency: 1_000, ..Self::RETRYING };
}

/// Reads the response to a client's last step. It gets the client's index, and the bytes from the expected ones on. It
/// returns whether they are complete.
type ResponseReader<'a> = &'a mut dyn FnMut(usize, &[u8]) -> Result<bool>;

impl ClientPool {
    /// Connects all clients, a few at a time.
    pub(crate) fn connect_all(handshakes: &[Handshake]) -> Result<Self> {
        Self::connect_and_read(handshakes, Arrival::ORDERLY, &mut |_, _| Ok(true))
    }

    /// Connects all clients, and passes each one's last response to `read_response`.
    pub(crate) fn connect_and_read(
        handshakes: &[Handshake],
        arrival: Arrival,
        read_response: ResponseReader<'_>,
    ) -> Result<Self> {
        let mut connector = Connector {
            pool: Self::new()?,
            handshakes,
            arrival,
            read_response,
            progress: vec![Progress::default(); handshakes.len()],
            in_progress: 0,
            retries: BTreeSet::new(),
        };
        loop {
            while let Some(index) = connector.next_client() {
                connector.start(index)?;
            }
            if connector.in_progress == 0 && connector.retries.is_empty() {
                return Ok(connector.pool);
            }
            connector.poll()?;
        }
    }
}

struct Connector<'a, 'b> {
    pool: ClientPool,
    handshakes: &'a [Handshake],
    arrival: Arrival,
    read_response: ResponseReader<'b>,
    /// By client index.
    progress: Vec<Progress>,
    in_progress: usize,
    /// The refused clients, by the time of their next attempt.
    retries: BTreeSet<(Instant, usize)>,
}

#[derive(Clone, Copy, Default)]
struct Progress {
    /// The step whose response the client waits for. It is past the last one when the handshake is complete.
    step: usize,
    retries: u32,
}

impl Connector<'_, '_> {
    /// The client that must connect now, if there is one.
    fn next_client(&mut self) -> Option<usize> {
        if self.in_progress >= self.arrival.concurrency {
            None
        } else if self.retries.first().is_some_and(|(at, _)| *at <= Instant::now()) {
            self.retries.pop_first().map(|(_, index)| index)
        } else {
            Some(self.pool.clients.len()).filter(|next| *next < self.handshakes.len())
        }
    }

    fn start(&mut self, index: usize) -> Result<()> {
        self.pool.connect(index, &self.handshakes[index])?;
        self.progress[index].step = 0;
        self.in_progress += 1;
        self.send_step(index, &[])
    }

    /// Sends the message of a client's current step. `received` is the response to the previous one.
    fn send_step(&mut self, index: usize, received: &[u8]) -> Result<()> {
        match self.handshakes[index].steps.get(self.progress[index].step).map(|step| &step.send) {
            None => self.in_progress -= 1,
            Some(Outgoing::Fixed(message)) if message.is_empty() => {}
            Some(Outgoing::Fixed(message)) => self.pool.send(index, message)?,
            Some(Outgoing::FromResponse(build)) => self.pool.send(index, &build(received))?,
        }
        Ok(())
    }

    /// Waits for responses or for the next retry, and handles the responses.
    fn poll(&mut self) -> Result<()> {
        let retry = self.retries.first().filter(|_| self.in_progress < self.arrival.concurrency);
        let until_retry = retry.map(|(at, _)| at.saturating_duration_since(Instant::now()));
        let ready = self.pool.poller.wait(until_retry.or(Some(HANDSHAKE_TIMEOUT)))?.to_vec();
        ensure!(
            !ready.is_empty() || until_retry.is_some(),
            "{} clients timed out waiting for a handshake response",
            self.in_progress
        );
        for ready in ready {
            if ready.writable {
                self.pool.flush(ready.token)?;
            }
            if ready.readable {
                let is_open = self.pool.read_socket(ready.token)?;
                self.handle_responses(ready.token, is_open)?;
            }
        }
        Ok(())
    }

    /// Advances a handshake by one step for each buffered response.
    fn handle_responses(&mut self, index: usize, is_open: bool) -> Result<()> {
        let steps = &self.handshakes[index].steps;
        while let [Step { expect, .. }, later @ ..] = &steps[self.progress[index].step..] {
            let received = &mut self.pool.clients[index].partial;
            let end = match memmem::find(received, expect) {
                Some(at) if !later.is_empty() || (self.read_response)(index, &received[at..])? => {
                    at + expect.len()
                }
                _ if is_open && received.len() <= RESPONSE_BYTES_MAX => return Ok(()),
                _ if !is_open && self.progress[index].retries < self.arrival.retries_max => {
                    return self.schedule_retry(index);
                }
                _ => {
                    let (received, expect) = (received.escape_ascii(), expect.escape_ascii());
                    bail!("a client's handshake received '{received}' but expected '{expect}'");
                }
            };
            let response: Vec<u8> = received.drain(..end).collect();
            self.progress[index].step += 1;
            self.send_step(index, &response)?;
        }
        // Anything else that arrives before the first publication is irrelevant.
        self.pool.clients[index].partial = Vec::new();
        ensure!(is_open, "a server closed a connection after its handshake");
        Ok(())
    }

    /// Lets a refused client wait, with exponential backoff and jitter.
    fn schedule_retry(&mut self, index: usize) -> Result<()> {
        let retries = &mut self.progress[index].retries;
        let jitter = (RETRY_DELAY_MIN * 2_u32.pow(*retries)).mul_f64(rand::random());
        *retries += 1;
        let delay = (RETRY_DELAY_MIN + jitter).min(RETRY_DELAY_MAX);
        self.retries.insert((Instant::now() + delay, index));
        self.in_progress -= 1;
        self.pool.retries += 1;
        self.pool.poller.remove(&self.pool.clients[index].socket)
    }
}
