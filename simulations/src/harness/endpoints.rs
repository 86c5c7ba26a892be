//! The endpoints at which clients reach the nodes, and their in-memory implementation. Closing an in-memory endpoint
//! drops all its connections without a close frame, as a power loss does.
use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;

use orbweb_gateway::socket::Socket;
use orbweb_gateway::socket::memory::{MemoryDialer, MemorySocket};
use rand::Rng;
use rand::rngs::StdRng;
use tokio_util::sync::CancellationToken;

use super::websocket::WebSocketClient;

/// The buffer size of a client socket in each direction, similar to a kernel's.
const SOCKET_BUFFER_BYTES: usize = 256 * 1024;

/// The client endpoints of all nodes.
pub(crate) trait Endpoints: Clone + 'static {
    /// The client side of a connection.
    type Socket: Socket;

    /// Chooses a node with an open endpoint: `preferred` if possible, otherwise a random one.
    fn choose(&self, preferred: Option<usize>, rng: &mut StdRng) -> Option<usize>;

    /// Connects to a node. The token is cancelled when the connection is severed.
    async fn dial(
        &self,
        node: usize,
        from: SocketAddr,
    ) -> io::Result<(Self::Socket, CancellationToken)>;

    /// Takes over a severed connection that the client no longer uses.
    fn abandon(&self, websocket: WebSocketClient<Self::Socket>);
}

#[derive(Clone)]
struct Endpoint {
    dialer: MemoryDialer,
    closed: CancellationToken,
    /// Severs the connections that were made through this endpoint so far.
    severed: CancellationToken,
}

/// In-memory endpoints, by node number. All clients share them.
#[derive(Clone, Default)]
pub(crate) struct MemoryEndpoints(Rc<Shared>);

#[derive(Default)]
struct Shared {
    endpoints: RefCell<Vec<Option<Endpoint>>>,
    /// Whether severed connections stay half-open, so that nodes don't notice.
    half_open: Cell<bool>,
    /// Connections that clients no longer read and haven't closed.
    abandoned: RefCell<Vec<WebSocketClient<MemorySocket>>>,
}

impl MemoryEndpoints {
    /// Opens a node's endpoint. The returned token is cancelled when the endpoint is closed.
    pub(crate) fn open(&self, node: usize, dialer: MemoryDialer) -> CancellationToken {
        let mut endpoints = self.0.endpoints.borrow_mut();
        let len = endpoints.len().max(node + 1);
        endpoints.resize_with(len, || None);
        let closed = CancellationToken::new();
        endpoints[node] =
            Some(Endpoint { dialer, closed: closed.clone(), severed: closed.child_token() });
        closed
    }

    pub(crate) fn close(&self, node: usize) {
        if let Some(endpoint) = self.0.endpoints.borrow_mut()[node].take() {
            endpoint.closed.cancel();
        }
    }

    /// Whether a node may still list a client that has gone, until a ping times out.
    pub(crate) fn has_abandoned_connections(&self) -> bool {
        !self.0.abandoned.borrow().is_empty()
    }

    /// Severs all connections. The endpoints stay open.
    pub(crate) fn sever_connections(&self, half_open: bool) {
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

/// Chooses one of the `open` nodes: `preferred` if it is among them, otherwise a random one.
pub(crate) fn choose_node(
    open: &[usize],
    preferred: Option<usize>,
    rng: &mut StdRng,
) -> Option<usize> {
    preferred
        .filter(|node| open.contains(node))
        .or_else(|| (!open.is_empty()).then(|| open[rng.random_range(0..open.len())]))
}
