//! The Redis ports of the nodes, in memory.
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::rc::Rc;

use orbweb_ports::{PortListener, PortProtocol};
use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc;

use crate::harness::setup::host;
use crate::value_clients::{Dialer, Stream};

const PORT: u16 = 6_380;
const ACCEPT_BACKLOG: usize = 64;
/// The buffer size of a connection in each direction, similar to a kernel's.
const BUFFER_BYTES: usize = 256 << 10;

/// The accept queue of the last node that has started on each machine.
#[derive(Default)]
pub(super) struct RedisPorts(Rc<RefCell<BTreeMap<usize, mpsc::Sender<DuplexStream>>>>);

impl RedisPorts {
    /// Returns the listener for a node that is about to start. The port closes when the node stops.
    pub(super) fn open(&self, machine: usize) -> PortListener {
        let (queue, streams) = mpsc::channel(ACCEPT_BACKLOG);
        self.0.borrow_mut().insert(machine, queue);
        PortListener::in_memory(PortProtocol::Redis, (host(machine), PORT).into(), streams)
    }

    pub(super) fn dialer(&self) -> Dialer {
        let queues = self.0.clone();
        Rc::new(move |machine| {
            let queue = queues.borrow()[&machine].clone();
            Box::pin(async move {
                let (client, server) = duplex(BUFFER_BYTES);
                queue.send(server).await.map_err(|_| ErrorKind::ConnectionRefused)?;
                Ok(Box::new(client) as Box<dyn Stream>)
            })
        })
    }
}
