//! A UDP proxy that simulates a load balancer or a forwarded port. Each new source is assigned an upstream address
//! round-robin, and keeps it until the proxy is rerouted.
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The maximum datagram size in these tests.
const DATAGRAM_BYTES_MAX: usize = 2_048;

pub(super) struct UdpProxy {
    pub(super) address: SocketAddr,
    upstreams: watch::Sender<Vec<SocketAddr>>,
    _task: JoinSet<()>,
}

impl UdpProxy {
    pub(super) async fn start(upstreams: &[SocketAddr]) -> Self {
        let port = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
        let address = port.local_addr().expect("a bound socket");
        let (upstreams, changed) = watch::channel(upstreams.to_vec());
        let mut task = JoinSet::new();
        task.spawn(forward(Arc::new(port), changed));
        Self { address, upstreams, _task: task }
    }

    /// Routes all sources to another address from now on.
    pub(super) fn reroute(&self, upstream: SocketAddr) {
        self.upstreams.send_replace(vec![upstream]);
    }
}

/// Forwards each source's datagrams to its upstream address, through one socket per source (a flow).
async fn forward(port: Arc<UdpSocket>, mut upstreams: watch::Receiver<Vec<SocketAddr>>) {
    let mut flows: BTreeMap<SocketAddr, Arc<UdpSocket>> = BTreeMap::new();
    let (mut reply_tasks, mut buffer) = (JoinSet::new(), [0; DATAGRAM_BYTES_MAX]);
    loop {
        tokio::select! {
            Ok(()) = upstreams.changed() => {
                reply_tasks.shutdown().await;
                flows.clear();
            }
            Ok((length, from)) = port.recv_from(&mut buffer) => {
                if !flows.contains_key(&from) {
                    let upstream = {
                        let upstreams = upstreams.borrow();
                        upstreams[flows.len() % upstreams.len()]
                    };
                    let flow = Arc::new(UdpSocket::bind("127.0.0.1:0").await.expect("a free port"));
                    flow.connect(upstream).await.expect("a loopback route");
                    reply_tasks.spawn(forward_replies(port.clone(), flow.clone(), from));
                    flows.insert(from, flow);
                }
                // A refused datagram is lost, as in any network.
                let _lost = flows[&from].send(&buffer[..length]).await;
            }
        }
    }
}

async fn forward_replies(port: Arc<UdpSocket>, flow: Arc<UdpSocket>, to: SocketAddr) {
    let mut buffer = [0; DATAGRAM_BYTES_MAX];
    loop {
        if let Ok(length) = flow.recv(&mut buffer).await {
            let _lost = port.send_to(&buffer[..length], to).await;
        }
    }
}
