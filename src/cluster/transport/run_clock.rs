//! The clock of QUIC's timers. It stops while this process is stalled: a node that didn't run can't know whether its peer
//! was silent. So links survive on a machine that is short of CPU, where a new handshake would take many seconds.
use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime};

use orbweb_runtime::tasks::{BoxedTask, lock};

/// A runtime whose clock leaves out stalls.
#[derive(Clone, Debug)]
pub(super) struct RunClock {
    runtime: Arc<dyn Runtime>,
    /// No timer sleeps for longer, so a longer gap between two readings is a stall.
    tick: Duration,
    /// How late a timer may fire.
    slack: Duration,
    state: Arc<Mutex<State>>,
}

#[derive(Clone, Copy, Debug)]
struct State {
    /// The real time of the last reading.
    read_at: Instant,
    /// The total that was left out.
    stalled: Duration,
}

impl RunClock {
    pub(super) fn new(runtime: Arc<dyn Runtime>, tick: Duration) -> Self {
        let state = State { read_at: runtime.now(), stalled: Duration::ZERO };
        Self { runtime, tick, slack: tick / 4, state: Arc::new(Mutex::new(state)) }
    }

    /// The real time at which a timer fires. If that is early, quinn sets the timer again.
    fn wake_at(&self, deadline: Instant) -> Instant {
        let State { read_at, stalled } = *lock(&self.state);
        (deadline + stalled).min(read_at + self.tick)
    }
}

impl Runtime for RunClock {
    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        let timer = self.runtime.new_timer(self.wake_at(deadline));
        Box::pin(Timer { clock: self.clone(), timer })
    }

    fn spawn(&self, task: BoxedTask) {
        self.runtime.spawn(task);
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.runtime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        let mut state = lock(&self.state);
        let now = self.runtime.now();
        let previous = std::mem::replace(&mut state.read_at, now);

        // The slack of a timer counts even in a stall. Without links, all gaps are long, and the clock must still advance.
        if now > previous + (self.tick + self.slack) {
            state.stalled += now - previous - self.slack;
        }
        now - state.stalled
    }
}

#[derive(Debug)]
struct Timer {
    clock: RunClock,
    timer: Pin<Box<dyn AsyncTimer>>,
}

impl AsyncTimer for Timer {
    fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        let wake_at = self.clock.wake_at(deadline);
        self.timer.as_mut().reset(wake_at);
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.timer.as_mut().poll(cx)
    }
}
