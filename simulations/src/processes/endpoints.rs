//! The TCP endpoints at which clients reach the nodes. Clients are never sent to a killed node, but get no warning of
//! other faults.
use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use rand::rngs::StdRng;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::hosts::client_address;
use crate::harness::endpoints::{Endpoints, choose_node};
use crate::harness::websocket::WebSocketClient;

/// The connect timeout of the SDKs.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// TCP endpoints, by node number. All clients share them.
#[derive(Clone)]
pub(super) struct TcpEndpoints(Rc<Shared>);

struct Shared {
    open: Vec<Cell<bool>>,
    /// Severs the connections that were made so far.
    severed: RefCell<CancellationToken>,
}

impl TcpEndpoints {
    /// Creates closed endpoints for this many nodes.
    pub(super) fn new(nodes: usize) -> Self {
        let open = (0..nodes).map(|_| Cell::new(false)).collect();
        Self(Rc::new(Shared { open, severed: RefCell::default() }))
    }

    pub(super) fn open(&self, node: usize) {
        self.0.open[node].set(true);
    }

    pub(super) fn close(&self, node: usize) {
        self.0.open[node].set(false);
    }

    /// Severs all connections. The endpoints stay open.
    pub(super) fn sever_connections(&self) {
        self.0.severed.take().cancel();
    }
}

impl Endpoints for TcpEndpoints {
    type Socket = TcpStream;

    fn choose(&self, preferred: Option<usize>, rng: &mut StdRng) -> Option<usize> {
        let nodes = 0..self.0.open.len();
        let open: Vec<usize> = nodes.filter(|node| self.0.open[*node].get()).collect();
        choose_node(&open, preferred, rng)
    }

    async fn dial(
        &self,
        node: usize,
        _from: SocketAddr,
    ) -> io::Result<(TcpStream, CancellationToken)> {
        let severed = self.0.severed.borrow().clone();
        let stream = timeout(DIAL_TIMEOUT, TcpStream::connect(client_address(node))).await??;
        stream.set_nodelay(true)?;
        Ok((stream, severed))
    }

    fn abandon(&self, websocket: WebSocketClient<TcpStream>) {
        drop(websocket);
    }
}
