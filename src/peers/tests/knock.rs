//! Ports that answer, and ports that don't.
use std::net::Ipv4Addr;

use super::*;
use crate::knock::knock;

#[tokio::test(start_paused = true)]
async fn nodes_answer_and_silent_ports_are_told() {
    let node = node("a", &Secret::generate());
    let mute = UdpSocket::bind("127.0.0.1:0").expect("a port");
    let mute_at = mute.local_addr().expect("its address");
    let silent = knock(Ipv4Addr::LOCALHOST.into(), [node.address, mute_at].into()).await;
    assert_eq!(silent, [mute_at]);
    assert!(node.peers.closed([mute_at]).await.is_empty(), "without lifelines it may not try");
}
