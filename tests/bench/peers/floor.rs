//! The `floor` system: a baseline server that does only what every server must do. It reads a publication and writes
//! one pre-encoded frame to each socket in the room, with one `write` each. A TCP connection forwards publications to
//! the other node. There is no validation, coordination or acknowledgement.
use std::collections::BTreeMap;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};

use anyhow::{Context as _, Result, bail, ensure};
use memchr::memmem;

use crate::frame::server_frame;
use crate::poller::Poller;

const LISTENER: usize = 0;
const LINK: usize = 1;
/// Poll tokens from this one on belong to clients.
const FIRST_CLIENT: usize = 2;
const READ_BYTES: usize = 64 * 1024;
const UPGRADE_RESPONSE: &[u8] = b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\
    Connection: Upgrade\r\nSec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n";

/// Serves until the process is killed. One of the two nodes has `join`, which is the `mesh` address of the other.
pub(crate) fn serve(
    clients: SocketAddr,
    mesh: Option<SocketAddr>,
    join: Option<SocketAddr>,
) -> Result<()> {
    // Bind this first, because an open client port signals that the node is ready.
    let mesh = mesh.map(TcpListener::bind).transpose()?;
    let listener = TcpListener::bind(clients)?;
    let link = match (mesh, join) {
        (_, Some(other)) => TcpStream::connect(other)?,
        (Some(mesh), None) => mesh.accept()?.0,
        (None, None) => bail!("--mesh or --join is needed"),
    };
    link.set_nodelay(true)?;
    link.set_nonblocking(true)?;
    listener.set_nonblocking(true)?;
    let poller = Poller::new()?;
    poller.add(&listener, LISTENER)?;
    poller.add(&link, LINK)?;
    let mut floor = Floor {
        listener,
        link: Connection { socket: link, unread: vec![] },
        clients: vec![],
        rooms: BTreeMap::new(),
        buffer: vec![0; READ_BYTES],
    };
    floor.run(poller)
}

struct Floor {
    listener: TcpListener,
    link: Connection,
    clients: Vec<Option<Client>>,
    rooms: BTreeMap<u32, Vec<usize>>,
    buffer: Vec<u8>,
}

struct Connection {
    socket: TcpStream,
    /// The bytes of an incomplete frame.
    unread: Vec<u8>,
}

struct Client {
    connection: Connection,
    rooms: Option<Rooms>,
}

#[derive(Clone, Copy)]
struct Rooms {
    subscribed: u32,
    /// The room that the client publishes to.
    target: u32,
}

impl Floor {
    fn run(&mut self, mut poller: Poller) -> Result<()> {
        loop {
            for ready in poller.wait(None)?.to_vec() {
                match ready.token {
                    LISTENER => self.accept(&poller)?,
                    LINK => self.read_link()?,
                    index => self.read_client(index - FIRST_CLIENT)?,
                }
            }
        }
    }

    fn accept(&mut self, poller: &Poller) -> Result<()> {
        loop {
            let socket = match self.listener.accept() {
                Ok((socket, _)) => socket,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error).context("accept"),
            };
            socket.set_nodelay(true)?;
            socket.set_nonblocking(true)?;
            poller.add(&socket, FIRST_CLIENT + self.clients.len())?;
            let connection = Connection { socket, unread: vec![] };
            self.clients.push(Some(Client { connection, rooms: None }));
        }
    }

    fn read_client(&mut self, index: usize) -> Result<()> {
        let Some(client) = &mut self.clients[index] else { return Ok(()) };
        if !client.connection.read(&mut self.buffer) {
            let room = client.rooms.and_then(|rooms| self.rooms.get_mut(&rooms.subscribed));
            if let Some(members) = room {
                members.retain(|&member| member != index);
            }
            self.clients[index] = None;
            return Ok(());
        }
        let Some(Rooms { target, .. }) = client.rooms else { return self.handle_upgrade(index) };
        while let Some(data) = self.clients[index]
            .as_mut()
            .and_then(|client| take_frame(&mut client.connection.unread))
        {
            let header = [target.to_be_bytes(), (data.len() as u32).to_be_bytes()].concat();
            self.link.write(&[&header[..], &data].concat())?;
            self.deliver(target, &data);
        }
        Ok(())
    }

    /// Responds to the WebSocket upgrade. The request path names the client's room and the room that it publishes to.
    fn handle_upgrade(&mut self, index: usize) -> Result<()> {
        let Some(client) = &mut self.clients[index] else { return Ok(()) };
        if memmem::find(&client.connection.unread, b"\r\n\r\n").is_none() {
            return Ok(());
        }
        let request = String::from_utf8_lossy(&client.connection.unread).into_owned();
        let path = request.split(' ').nth(1).and_then(|path| path.strip_prefix('/'));
        let (subscribed, target) = path
            .and_then(|path| path.split_once('/'))
            .context("the path must be /ROOM/TARGET_ROOM")?;
        let rooms = Rooms { subscribed: subscribed.parse()?, target: target.parse()? };
        client.rooms = Some(rooms);
        client.connection.unread.clear();
        client.connection.write(UPGRADE_RESPONSE)?;
        self.rooms.entry(rooms.subscribed).or_default().push(index);
        Ok(())
    }

    fn read_link(&mut self) -> Result<()> {
        ensure!(self.link.read(&mut self.buffer), "the other node closed the connection");
        while let Some((room, data)) = take_forwarded(&mut self.link.unread) {
            self.deliver(room, &data);
        }
        Ok(())
    }

    fn deliver(&mut self, room: u32, data: &[u8]) {
        let frame = server_frame(data);
        for &member in self.rooms.get(&room).into_iter().flatten() {
            if let Some(client) = &mut self.clients[member] {
                // If the send buffer is full, the frame is dropped. The measurement reports the loss.
                let _ = client.connection.write(&frame);
            }
        }
    }
}

impl Connection {
    /// Reads the available bytes. Returns false if the connection is closed.
    fn read(&mut self, buffer: &mut [u8]) -> bool {
        match self.socket.read(buffer) {
            Ok(0) => false,
            Ok(read) => {
                self.unread.extend_from_slice(&buffer[..read]);
                true
            }
            Err(error) => error.kind() == ErrorKind::WouldBlock,
        }
    }

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let sent = self.socket.write(bytes)?;
        ensure!(sent == bytes.len(), "a socket's send buffer is full");
        Ok(())
    }
}

/// Removes a masked frame from the buffer and returns its payload, or `None` if the frame is incomplete.
fn take_frame(unread: &mut Vec<u8>) -> Option<Vec<u8>> {
    let (length, header_len) = match unread.get(1)? & 0x7f {
        126 => (usize::from(u16::from_be_bytes(*unread.get(2..)?.first_chunk()?)), 4),
        127 => (usize::try_from(u64::from_be_bytes(*unread.get(2..)?.first_chunk()?)).ok()?, 10),
        short => (usize::from(short), 2),
    };
    let mask: [u8; 4] = *unread.get(header_len..)?.first_chunk()?;
    let masked = unread.get(header_len + 4..header_len + 4 + length)?;
    let data = masked.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask).collect();
    unread.drain(..header_len + 4 + length);
    Some(data)
}

/// Removes a publication that the other node forwarded, if it is complete. The format is: room, length, payload.
fn take_forwarded(unread: &mut Vec<u8>) -> Option<(u32, Vec<u8>)> {
    let room = u32::from_be_bytes(*unread.first_chunk()?);
    let length = u32::from_be_bytes(*unread.get(4..)?.first_chunk()?) as usize;
    let data = unread.get(8..8 + length)?.to_vec();
    unread.drain(..8 + length);
    Some((room, data))
}
