//! A GatewayWorker application in memory: a worker on each machine, GatewayClient, and pages. They speak the wire
//! protocols to the nodes' real event loops.
use std::cell::RefCell;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::rc::Rc;

use bytes::{Buf as _, BufMut as _};
use orbweb_gateway::socket::memory::{MemoryListener, MemorySocket};
use orbweb_gatewayworker::MemorySockets;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::{AbortHandle, spawn_local};
use tokio::time::Instant;

use super::ACCEPT_BACKLOG;
use crate::harness::endpoints::{Endpoints as _, MemoryEndpoints};
use crate::harness::websocket::{Frame, WebSocketClient};

/// The source address of all connections.
const FROM: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 1));
const HEADER_BYTES: usize = 28;
const ON_MESSAGE: u8 = 3;
/// The worker's answer to a login.
pub(super) const WELCOME: &str = "welcome";

/// The numbers in GatewayWorker's `GatewayProtocol.php`.
#[derive(Clone, Copy)]
pub(super) enum Command {
    SendToClient = 5,
    BindUid = 12,
    SendToUid = 14,
    JoinGroup = 20,
    SendToGroup = 22,
    Ungroup = 27,
    WorkerHello = 200,
}

/// The GatewayWorker ports of all nodes.
#[derive(Clone, Default)]
pub(super) struct PhpSite {
    clients: MemoryEndpoints,
    workers: MemoryEndpoints,
}

impl PhpSite {
    /// Returns the listeners for a node that is about to start, and starts its worker.
    pub(super) fn open(&self, machine: usize) -> MemorySockets {
        let [clients, workers] = [&self.clients, &self.workers].map(|endpoints| {
            let (listener, dialer) = MemoryListener::bind(ACCEPT_BACKLOG);
            endpoints.open(machine, dialer);
            listener
        });
        let site = self.clone();
        spawn_local(async move { site.connect_php(machine).await?.serve_logins().await });
        MemorySockets { clients, workers }
    }

    pub(super) fn power_off(&self, machine: usize) {
        self.clients.close(machine);
    }

    pub(super) async fn connect_php(&self, machine: usize) -> io::Result<PhpProcess> {
        Ok(PhpProcess(self.workers.dial(machine, FROM).await?.0))
    }

    /// `login` is a uid, followed by the groups to join.
    pub(super) async fn log_in(
        &self,
        machine: usize,
        device: &str,
        login: String,
    ) -> anyhow::Result<Page> {
        let (socket, severed) = self.clients.dial(machine, FROM).await?;
        let mut websocket = WebSocketClient::handshake_at(&format!("/{device}"), socket).await?;
        websocket.send(login).await?;

        let received = Rc::<RefCell<Vec<_>>>::default();
        let log = received.clone();
        let reader = spawn_local(async move {
            while let Some(Frame::Text(text)) = severed.run_until_cancelled(websocket.read()).await
            {
                log.borrow_mut().push((text, Instant::now()));
            }
        });
        Ok(Page { opened_at: Instant::now(), received, reader: reader.abort_handle() })
    }
}

/// One connection of a device. Dropping it disconnects.
pub(super) struct Page {
    pub(super) opened_at: Instant,
    /// Its messages, with the times of their arrival.
    pub(super) received: Rc<RefCell<Vec<(String, Instant)>>>,
    reader: AbortHandle,
}

impl Page {
    pub(super) fn is_closed(&self) -> bool {
        self.reader.is_finished()
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

/// The connection of a worker or a GatewayClient.
pub(super) struct PhpProcess(MemorySocket);

impl PhpProcess {
    pub(super) async fn send(
        &mut self,
        command: Command,
        client: u32,
        ext: &str,
        body: &str,
    ) -> io::Result<()> {
        let mut header = Vec::new();
        header.put_u32((HEADER_BYTES + ext.len() + body.len()) as u32);
        header.put_u8(command as u8);
        header.put_bytes(0, 12);
        header.put_u32(client);
        // The body isn't serialized, and no port is named.
        header.put_slice(&[1, 0, 0]);
        header.put_u32(ext.len() as u32);
        self.0.write_all(&[&header, ext.as_bytes(), body.as_bytes()].concat()).await
    }

    /// Acts as a worker until the node stops.
    async fn serve_logins(mut self) -> io::Result<()> {
        self.send(Command::WorkerHello, 0, "", r#"{"worker_key":"site:0"}"#).await?;
        loop {
            let mut header = [0; HEADER_BYTES];
            self.0.read_exact(&mut header).await?;
            let [length, client, session_bytes] = [0, 17, 24].map(|at| (&header[at..]).get_u32());
            let mut rest = vec![0; length as usize - HEADER_BYTES];
            self.0.read_exact(&mut rest).await?;
            if header[4] != ON_MESSAGE {
                continue;
            }

            let login = String::from_utf8_lossy(&rest[session_bytes as usize..]);
            for (index, name) in login.split_whitespace().enumerate() {
                let command = if index == 0 { Command::BindUid } else { Command::JoinGroup };
                self.send(command, client, name, "").await?;
            }
            self.send(Command::SendToClient, client, "", WELCOME).await?;
        }
    }
}
