//! Registers this node with a PHP Register during a migration. The workers of that Register then connect to this node
//! as they would to a PHP gateway.
use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::time::Duration;

use serde::Serialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{interval, sleep, timeout};

/// Delay before reconnecting, the same as in PHP gateways.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between heartbeats.
const PING_INTERVAL: Duration = Duration::from_secs(25);

/// Stays connected forever, because the Register lists a gateway only while it is connected.
pub(super) async fn announce(register: SocketAddr, node: SocketAddrV4, secret: String) {
    let line = registration_line(node, &secret);
    let mut last_reason = None;
    loop {
        let Err(error) = stay_registered(register, &line).await;
        // Logs only when the reason changes.
        let reason = error.to_string();
        if last_reason.as_ref() != Some(&reason) {
            tracing::warn!(%register, reason, "gatewayworker.not_registered");
            last_reason = Some(reason);
        }
        sleep(RECONNECT_DELAY).await;
    }
}

async fn stay_registered(
    register: SocketAddr,
    line: &[u8],
) -> io::Result<std::convert::Infallible> {
    let mut socket = timeout(CONNECT_TIMEOUT, TcpStream::connect(register)).await??;
    socket.write_all(line).await?;
    let (mut pings, mut discarded) = (interval(PING_INTERVAL), [0; 256]);
    // Both arms are cancel-safe.
    loop {
        tokio::select! {
            _ = pings.tick() => socket.write_all(b"{\"event\":\"ping\"}\n").await?,
            read = socket.read(&mut discarded) => if read? == 0 {
                let reason = "the Register closed the connection: check that its `secretKey` matches `gatewayworker.secret`";
                return Err(io::Error::other(reason));
            },
        }
    }
}

fn registration_line(node: SocketAddrV4, secret: &str) -> Vec<u8> {
    #[derive(Serialize)]
    struct Announcement<'a> {
        event: &'static str,
        address: SocketAddrV4,
        secret_key: &'a str,
    }
    let line = Announcement { event: "gateway_connect", address: node, secret_key: secret };
    let mut line = serde_json::to_vec(&line).expect("strings and an address always serialize");
    line.push(b'\n');
    line
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn the_node_registers_again_after_a_disconnect() {
        let register = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let node = "10.0.0.1:1236".parse().expect("an address");
        let task = announce(register.local_addr().expect("an address"), node, "s".to_owned());
        let task = tokio::spawn(task);
        for _ in 0..2 {
            let (socket, _) = register.accept().await.expect("a gateway");
            let mut lines = BufReader::new(socket).lines();
            let expected =
                r#"{"event":"gateway_connect","address":"10.0.0.1:1236","secret_key":"s"}"#;
            for expected in [expected, r#"{"event":"ping"}"#] {
                let line = lines.next_line().await.expect("connected");
                assert_eq!(line.as_deref(), Some(expected));
            }
        }
        task.abort();
    }
}
