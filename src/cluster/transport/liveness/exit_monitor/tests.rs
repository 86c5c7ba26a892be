//! A real process takes the node's place. The test keeps the node's sockets open, as the kernel does while it frees
//! the memory.
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use super::child::Monitor;
use super::*;

const READ_TIMEOUT: Duration = Duration::from_secs(30);

struct Fixture {
    node: MonitorProcess,
    listener: TcpListener,
    accepted: TcpStream,
    peer: TcpStream,
    sender: UnixStream,
    receiver: UnixStream,
    monitor: Monitor,
}

impl Fixture {
    fn new() -> Self {
        let node = MonitorProcess::spawn(Command::new("cat")).unwrap();
        let statm = File::open(format!("/proc/{}/statm", node.child.id())).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        peer.set_read_timeout(Some(READ_TIMEOUT)).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        let (sender, receiver) = UnixStream::pair().unwrap();
        descriptors::send(&sender, &[statm.as_fd(), listener.as_fd(), accepted.as_fd()]).unwrap();
        let mut monitor = Monitor::default();
        assert!(monitor.step(&receiver).unwrap());
        Self { node, listener, accepted, peer, sender, receiver, monitor }
    }

    fn step(&mut self) -> bool {
        self.monitor.step(&self.receiver).unwrap()
    }

    fn run_to_end(&mut self) {
        assert!((0..1_000).any(|_| !self.step()), "the monitor still runs");
    }

    fn is_listening(&self) -> bool {
        SockRef::from(&self.listener).is_listener().unwrap()
    }

    fn is_connected(&mut self) -> bool {
        let _ignored = self.accepted.write(&[0]);
        self.peer.read(&mut [0]).unwrap() == 1
    }
}

#[test]
fn the_sockets_of_a_killed_node_are_shut_down() {
    for is_reaped in [false, true] {
        let mut fixture = Fixture::new();
        fixture.node.child.kill().unwrap();
        if is_reaped {
            fixture.node.child.wait().unwrap();
        }
        fixture.run_to_end();
        assert!(!fixture.is_listening() && !fixture.is_connected());
    }
}

#[test]
fn the_sockets_of_a_paused_node_stay_open() {
    let mut fixture = Fixture::new();
    let pid = Pid::from_child(&fixture.node.child);
    kill_process(pid, Signal::STOP).unwrap();
    waitpid(Some(pid), WaitOptions::UNTRACED).unwrap();
    assert!(fixture.step());
    assert!(fixture.is_listening() && fixture.is_connected());
}

#[test]
fn the_sockets_of_a_live_node_outlast_the_monitor() {
    let mut fixture = Fixture::new();
    shut_down(&fixture.sender);
    fixture.run_to_end();
    fixture.monitor = Monitor::default();
    assert!(fixture.is_listening() && fixture.is_connected());
}

#[test]
fn the_monitor_keeps_no_connection_that_the_node_has_closed() {
    let mut fixture = Fixture::new();
    drop(MonitoredSocket::new(&fixture.accepted));
    assert!(fixture.step());
    assert_eq!(fixture.monitor.sockets.len(), 1);
    assert!(fixture.is_listening() && !fixture.is_connected());
}
