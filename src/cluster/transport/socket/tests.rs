//! Tests of the mesh socket on loopback: it reads incoming datagrams, and wakes tasks that wait for writability.
use std::future::poll_fn;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::timeout;

use super::*;

/// Longer than anything here takes, even on a busy machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(120);
const DATAGRAM: [u8; 1000] = [7; 1000];

fn bind_loopback() -> UdpSocket {
    UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port")
}

fn datagram(to: SocketAddr) -> Transmit<'static> {
    let (ecn, segment_size, src_ip) = (None, None, None);
    Transmit { destination: to, ecn, contents: &DATAGRAM, segment_size, src_ip }
}

/// The lengths of the datagrams that one receive call reads into two buffers.
async fn receive_lengths(socket: &MeshSocket) -> Vec<usize> {
    let mut buffers = [[0; 2000]; 2];
    let mut meta = [RecvMeta::default(); 2];
    let mut slices = buffers.each_mut().map(|buffer| IoSliceMut::new(buffer));
    let count = poll_fn(|cx| socket.poll_recv(cx, &mut slices, &mut meta)).await;
    meta[..count.expect("no error")].iter().map(|meta| meta.len).collect()
}

#[tokio::test]
async fn pending_datagrams_are_drained_and_a_later_one_wakes_the_reader() {
    let [sender, receiver] = [(); 2].map(|()| MeshSocket::new(bind_loopback(), |_| ()));
    let (sender, receiver) = (sender.expect("a socket"), Arc::new(receiver.expect("a socket")));
    let transmit = datagram(receiver.local_addr().expect("bound"));
    for _ in 0..3 {
        sender.try_send(&transmit).expect("buffer space");
    }
    assert_eq!(receive_lengths(&receiver).await, [1000, 1000]);
    assert_eq!(receive_lengths(&receiver).await, [1000]);
    assert_eq!(receive_lengths(&receiver).now_or_never(), None);
    let waiting = tokio::spawn(async move { receive_lengths(&receiver).await });
    tokio::task::yield_now().await;
    assert!(!waiting.is_finished());
    sender.try_send(&transmit).expect("buffer space");
    let later = timeout(TEST_TIMEOUT, waiting).await.expect("woken in time");
    assert_eq!(later.expect("no panic"), [1000]);
}

/// A UDP send on loopback never blocks. So this test uses a socket pair, which fills up while the receiver doesn't
/// read.
#[tokio::test]
async fn all_tasks_that_wait_for_writability_are_woken() {
    let (sender, receiver) = UnixDatagram::pair().expect("a pair");
    sender.set_nonblocking(true).expect("a non-blocking socket");
    let duplicate = sender.try_clone().expect("a descriptor");
    let outgoing = WriteReadiness {
        socket: Arc::new(UdpSocket::from(OwnedFd::from(duplicate))),
        registration: Mutex::default(),
        waiters: Arc::default(),
    };
    let outgoing = Arc::new(outgoing);
    // Twice, because the buffer may fill up again later.
    for _ in 0..2 {
        let writable = poll_fn(|cx| outgoing.poll_writable(cx)).now_or_never();
        assert!(
            matches!(writable, Some(Ok(()))),
            "the socket counts as writable until a send would block"
        );
        let mut sent = 0;
        while sender.send(&DATAGRAM).is_ok() {
            sent += 1;
        }
        outgoing.register().expect("the descriptor is registered");
        let mut tasks = [(); 2].map(|()| {
            let outgoing = outgoing.clone();
            tokio::spawn(async move { poll_fn(|cx| outgoing.poll_writable(cx)).await })
        });
        tokio::task::yield_now().await;
        assert!(tasks.iter().all(|task| !task.is_finished()));
        for _ in 0..sent {
            receiver.recv(&mut [0; DATAGRAM.len()]).expect("a datagram");
        }
        let [first, second] = &mut tasks;
        let both = timeout(TEST_TIMEOUT, async { tokio::join!(first, second) }).await;
        let (first, second) = both.expect("woken in time");
        first.expect("no panic").expect("no error");
        second.expect("no panic").expect("no error");
    }
}
