//! The doors by which clients reach the nodes, and those of nodes in memory. When one in memory is shut, all
//! connections through it end without a word, as those of a machine do that loses its power.
use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;

use orbweb::gateway::socket::Socket;
use orbweb::gateway::socket::memory::{MemoryDialer, MemorySocket};
use rand::Rng;
use rand::rngs::StdRng;
use tokio_util::sync::CancellationToken;

use super::websocket::WebSocketClient;

/// Bytes that a client's socket holds in each direction, as a kernel would.
const SOCKET_BUFFER_BYTES: usize = 256 * 1024;

/// The doors by which clients reach the nodes.
pub(crate) trait Endpoints: Clone + 'static {
    /// The client's end of a connection.
    type Socket: Socket;

    /// A node with an open door: `preferred` if its door is open, or else any.
    fn choose(&self, preferred: Option<usize>, rng: &mut StdRng) -> Option<usize>;

    /// Connects to a node. The token says when the connection is cut.
    async fn dial(
        &self,
        node: usize,
        from: SocketAddr,
    ) -> io::Result<(Self::Socket, CancellationToken)>;

    /// Called when a client leaves a connection that was cut.
    fn abandon(&self, websocket: WebSocketClient<Self::Socket>);
}

#[derive(Clone)]
struct Endpoint {
    dialer: MemoryDialer,
    closed: CancellationToken,
    /// Cuts the connections that came through this door so far.
    severed: CancellationToken,
}

/// The doors by number of the node. All clients share them.
#[derive(Clone, Default)]
pub(super) struct MemoryEndpoints(Rc<Shared>);

#[derive(Default)]
struct Shared {
    endpoints: RefCell<Vec<Option<Endpoint>>>,
    /// Whether nodes aren't told that a connection was cut.
    half_open: Cell<bool>,
    /// Connections that clients no longer read and haven't closed.
    abandoned: RefCell<Vec<WebSocketClient<MemorySocket>>>,
}

impl MemoryEndpoints {
    /// Opens a door. The returned token says when it is shut.
    pub(super) fn open(&self, node: usize, dialer: MemoryDialer) -> CancellationToken {
        let mut endpoints = self.0.endpoints.borrow_mut();
        let len = endpoints.len().max(node + 1);
        endpoints.resize_with(len, || None);
        let closed = CancellationToken::new();
        endpoints[node] =
            Some(Endpoint { dialer, closed: closed.clone(), severed: closed.child_token() });
        closed
    }

    pub(super) fn close(&self, node: usize) {
        if let Some(endpoint) = self.0.endpoints.borrow_mut()[node].take() {
            endpoint.closed.cancel();
        }
    }

    /// Cuts all connections; the doors stay open.
    pub(super) fn sever_connections(&self, half_open: bool) {
        self.0.half_open.set(half_open);
        for endpoint in self.0.endpoints.borrow_mut().iter_mut().flatten() {
            std::mem::replace(&mut endpoint.severed, endpoint.closed.child_token()).cancel();
        }
    }
}

impl Endpoints for MemoryEndpoints {
    type Socket = MemorySocket;

    fn choose(&self, preferred: Option<usize>, rng: &mut StdRng) -> Option<usize> {
        let endpoints = self.0.endpoints.borrow();
        let open: Vec<usize> =
            (0..endpoints.len()).filter(|node| endpoints[*node].is_some()).collect();
        choose_node(&open, preferred, rng)
    }

    async fn dial(
        &self,
        node: usize,
        from: SocketAddr,
    ) -> io::Result<(MemorySocket, CancellationToken)> {
        let endpoint = self.0.endpoints.borrow()[node].clone();
        let endpoint = endpoint.ok_or(io::ErrorKind::ConnectionRefused)?;
        Ok((endpoint.dialer.dial(from, SOCKET_BUFFER_BYTES).await?, endpoint.severed))
    }

    fn abandon(&self, websocket: WebSocketClient<MemorySocket>) {
        if self.0.half_open.get() {
            self.0.abandoned.borrow_mut().push(websocket);
        }
    }
}

/// One of the open doors, `preferred` if that is among them.
pub(crate) fn choose_node(
    open: &[usize],
    preferred: Option<usize>,
    rng: &mut StdRng,
) -> Option<usize> {
    preferred
        .filter(|node| open.contains(node))
        .or_else(|| (!open.is_empty()).then(|| open[rng.random_range(0..open.len())]))
}
