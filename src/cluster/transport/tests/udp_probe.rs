//! Tests of the UDP probe, with ports that respond and ports that don't.
use std::net::Ipv4Addr;

use super::*;
use crate::udp_probe::probe;

#[tokio::test(start_paused = true)]
async fn only_unresponsive_ports_are_reported() {
    let node = node("a", &Secret::generate());
    let idle_socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
    let idle_address = idle_socket.local_addr().expect("its address");
    let unresponsive = probe(Ipv4Addr::LOCALHOST.into(), [node.address, idle_address].into()).await;
    assert_eq!(unresponsive, [idle_address]);
    assert!(
        node.peers.probe_unreachable([idle_address]).await.is_empty(),
        "no probe without liveness connections"
    );
}
