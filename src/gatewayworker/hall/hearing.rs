//! Hears clients: takes their connections, tells workers here or at a sibling what they do, and ends them. `opening` has
//! their handshakes.
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::absence::WORKER_TIMEOUT;
use super::clients::{ClientStage, FAREWELL_TIMEOUT, HallClient};
use super::opening::shake_hands;
use super::orders::AT_ONCE_BYTES;
use super::{End, Hall, HallRef, keep_alive, turn};
use crate::gateway::Cause;
use crate::gateway::socket::Socket;
use crate::gateway::ws::{self, Flow, Incoming, SizedDecoder, WsError};
use crate::gatewayworker::frame::{
    FRAME_BYTES_MAX, Form, HEAD_BYTES, ON_CLOSE, ON_CONNECT, ON_MESSAGE,
};
use crate::gatewayworker::keeping::KeptClient;
use crate::gatewayworker::router::Server;
use crate::gatewayworker::siblings::Word;
use crate::gatewayworker::strangers::STRANGERS_MAX;
use crate::tasks;

/// The close codes of WebSocket (RFC 6455, section 7.4.1).
const NORMAL: u16 = 1000;
const GOING_AWAY: u16 = 1001;
const TOO_BIG: u16 = 1009;
const TRY_AGAIN_LATER: u16 = 1013;

type MessageDecoder = SizedDecoder<FRAME_BYTES_MAX>;

/// Serves a client that has just connected, as soon as there is a worker for it.
pub(in crate::gatewayworker) fn serve(hall: &HallRef, socket: TcpStream, from: SocketAddr) {
    keep_alive(&socket);
    let socket = Rc::new(socket);
    let Some(number) = turn(hall, |hall| hall.enter(&socket, from)) else { return };
    let reader = tasks::here::single(read(hall.clone(), socket, number)).abort_handle();
    match hall.borrow_mut().clients.all.get_mut(&number) {
        Some(client) => client.reader = Some(reader),
        None => reader.abort(),
    }
}

/// Waits until something is so. The hall tells when that may have changed.
pub(in crate::gatewayworker) async fn until(hall: &HallRef, is_so: impl Fn(&Hall) -> bool) {
    let relieved = hall.borrow().relieved.clone();
    loop {
        let relief = relieved.notified();
        if is_so(&hall.borrow()) {
            return;
        }
        relief.await;
    }
}

/// Reads from a client until it is gone.
async fn read(hall: HallRef, socket: Rc<TcpStream>, number: u32) {
    let mut decoder = MessageDecoder::default();
    let is_new = |client: &HallClient| !client.announced;
    if hall.borrow().clients.all.get(&number).is_some_and(is_new) {
        let _late = timeout(WORKER_TIMEOUT, until(&hall, Hall::has_workers)).await;
        turn(&hall, |hall| hall.announce(number));
    }
    if let Some(mut early) = shake_hands(&hall, &socket, number).await
        && !early.is_empty()
    {
        turn(&hall, |hall| hall.hear(number, &mut decoder, Ok(&mut early)));
    }
    // A task that is aborted ends only where it waits, and for a client that is gone nothing waits.
    while hall.borrow().clients.all.contains_key(&number) {
        until(&hall, |hall| !hall.is_behind(number)).await;
        // An error means that the client is gone, which reading finds out.
        // Unlike the socket's own method, this one lets other tasks have their turn.
        let _gone = Socket::readable(&*socket).await;
        turn(&hall, |hall| {
            hall.read_worker_of(number);
            // Perhaps the worker has gone meanwhile.
            if hall.is_behind(number) {
                return;
            }
            let mut buffer = std::mem::take(&mut hall.buffer);
            // Unlike the socket's own method, this one notices that nothing more is there.
            let read = Socket::try_read(&*socket, &mut buffer).map(|length| &mut buffer[..length]);
            hall.hear(number, &mut decoder, read);
            hall.buffer = buffer;
        });
    }
}

/// Waits until no client is there.
pub(in crate::gatewayworker) async fn clients_are_gone(hall: &HallRef) {
    until(hall, |hall| hall.clients.all.is_empty()).await;
}

impl Hall {
    /// Gives a new client a number, and tells a worker if there is one. Returns `None` if the client is turned away.
    fn enter(&mut self, socket: &Rc<TcpStream>, from: SocketAddr) -> Option<u32> {
        if self.clients.are_closed {
            return None;
        }
        let number = self.siblings.next_number();
        self.clients.add(number, socket, from);
        while let Some(surplus) = self.clients.strangers.surplus() {
            self.turnstile.note(Cause::Requests, || {
                format!(
                    "{STRANGERS_MAX} clients are in their handshakes: one of the address with most of them was closed"
                )
            });
            self.lose_client(surplus);
        }
        if self.has_workers() {
            self.announce(number);
        }
        Some(number)
    }

    /// Tells a worker of a new client. Without one, the client is turned away.
    fn announce(&mut self, number: u32) {
        if !self.clients.all.contains_key(&number) {
            return;
        }
        self.directory.add(number);
        if !self.tell(number, ON_CONNECT, Form::Plain, b"") {
            let reason = "no worker of GatewayWorker is connected that could serve clients";
            self.turnstile.note(Cause::NoWorker, || reason.to_owned());
            return self.lose_client(number);
        }
        if let Some(client) = self.clients.all.get_mut(&number) {
            client.announced = true;
        }
        self.reports.note(number);
    }

    /// Reads what a client's worker has sent. Otherwise the client's answer to it could reach the worker with a session
    /// that is older than the one that the worker wrote meanwhile.
    fn read_worker_of(&mut self, number: u32) {
        let client = self.clients.all.get(&number);
        let server =
            client.and_then(|client| self.links.router.present(&client.worker, &self.siblings));
        if let Some(Server::Link(link)) = server {
            self.read_link(link, AT_ONCE_BYTES);
        }
    }

    /// Handles what came from a client.
    fn hear(&mut self, number: u32, decoder: &mut MessageDecoder, read: io::Result<&mut [u8]>) {
        let leaves = self.clients.all.get(&number).is_none_or(HallClient::is_leaving);
        let bytes = match read {
            Ok([]) => return self.lose_client(number),
            Ok(_) if leaves => return,
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
            Err(_) => return self.lose_client(number),
        };
        if let Err(error) = decoder.feed(bytes, |incoming| self.take(number, &incoming)) {
            self.turnstile.note(Cause::Framing, || error.to_string());
            let code = if error == WsError::TooBig { TOO_BIG } else { error.code() };
            return self.part(number, Some(ws::close(code, &error.to_string())));
        }
        if let Some(client) = self.clients.all.get_mut(&number)
            && !client.hold(decoder.held(), || self.directory.session(number), &mut self.writes)
        {
            let reason = "this node has no memory for the message";
            self.part(number, Some(ws::close(TRY_AGAIN_LATER, reason)));
        }
    }

    fn take(&mut self, number: u32, incoming: &Incoming<'_>) -> Flow {
        if !self.clients.all.get(&number).is_some_and(HallClient::is_open) {
            return Flow::Stop;
        }
        let message = match incoming {
            Incoming::Text(text) => text.as_bytes(),
            Incoming::Binary(bytes) => bytes,
            Incoming::Ping(payload) => {
                self.clients.send(number, ws::pong(payload), &mut self.writes);
                return Flow::Continue;
            }
            Incoming::Pong => return Flow::Continue,
            Incoming::Close(_) => {
                self.part(number, Some(ws::close(NORMAL, "")));
                return Flow::Stop;
            }
        };
        let length = HEAD_BYTES + self.directory.session(number).len() + message.len();
        if length > FRAME_BYTES_MAX {
            let reason = "the message and the session together are too long for a worker";
            self.turnstile.note(Cause::Framing, || format!("{reason}: {length} bytes"));
            self.part(number, Some(ws::close(TOO_BIG, reason)));
            return Flow::Stop;
        }
        if let Some(client) = self.clients.all.get_mut(&number) {
            client.looks = 0;
        }
        self.writes.pace.came();
        if self.tell(number, ON_MESSAGE, Form::Plain, message) {
            return Flow::Continue;
        }
        self.lose_client(number);
        Flow::Stop
    }

    /// Tells the worker of a client about an event. False if there is none that could take it.
    pub(super) fn tell(&mut self, number: u32, event: u8, form: Form, body: &[u8]) -> bool {
        let Some(client) = self.clients.all.get_mut(&number) else { return false };
        let server = self.links.router.server(&mut client.worker, &self.siblings);
        let Some(server) = server else { return false };
        let origin = client.origin(&self.settings);
        let event = origin.event(event, form, self.directory.session(number), body);
        self.bring_event(server, number, event)
    }

    /// False if the event can't be brought there.
    pub(super) fn bring_event(&mut self, to: Server, client: u32, event: Bytes) -> bool {
        match to {
            Server::Link(link) => self.links.bring(link, event, &mut self.writes),
            Server::Sibling(sibling) => {
                self.siblings.tell(sibling, Word::Event { client, frame: event });
                true
            }
        }
    }

    /// Whether so much waits for a client's worker that the client must wait, too, or none is there just now.
    pub(super) fn is_behind(&self, number: u32) -> bool {
        let Some(client) = self.clients.all.get(&number) else { return false };
        match self.links.router.present(&client.worker, &self.siblings) {
            Some(server) if !self.absence.is_on() => self.links.is_late(server, &self.siblings),
            _ => self.waits_for_workers(),
        }
    }

    /// Sends a client the last words, and ends its connection behind them. If the socket has room, the client is gone
    /// when this returns.
    pub(super) fn part(&mut self, number: u32, last: Option<Bytes>) {
        if let Some(last) = last {
            self.clients.send(number, last, &mut self.writes);
        }
        let Some(client) = self.clients.all.get_mut(&number) else { return };
        if client.stage == ClientStage::Opening {
            return self.lose_client(number);
        }
        client.stage = ClientStage::Leaving;
        client.pipe.socket.give_up_after(FAREWELL_TIMEOUT);
        self.flush(End::Client(number));
    }

    /// Ends a client's connection at once, and tells its worker.
    pub(super) fn lose_client(&mut self, number: u32) {
        let Some(mut client) = self.clients.remove(number, &mut self.writes) else { return };
        let session = self.directory.remove(number).unwrap_or_default();
        match self.links.router.server(&mut client.worker, &self.siblings) {
            None if client.announced => {
                let (port, from) = (self.settings.port, client.from);
                let known = KeptClient { client: number, port, from, session: session.into() };
                if !self.absence.keep_gone(known, &mut self.writes) {
                    self.reports.note(number);
                }
            }
            Some(server) if client.announced => {
                let origin = client.origin(&self.settings);
                let event = origin.event(ON_CLOSE, Form::Plain, &session, b"");
                self.bring_event(server, number, event);
                self.reports.note(number);
            }
            _ => {}
        }
        self.links.router.release(client.worker.here.as_ref());
        self.siblings.release_number(number);
        if self.clients.all.is_empty() {
            self.relieved.notify_waiters();
        }
    }

    /// Closes some of the clients, because this node leaves. Returns how many haven't been told to go yet.
    pub(in crate::gatewayworker) fn close_some(&mut self, count: usize) -> usize {
        self.clients.are_closed = true;
        let staying = self.clients.all.iter().filter(|(_, client)| !client.is_leaving());
        let staying: Vec<u32> = staying.map(|(number, _)| *number).collect();
        for number in staying.iter().take(count) {
            self.part(*number, Some(ws::close(GOING_AWAY, "this node leaves")));
        }
        staying.len().saturating_sub(count)
    }

    /// Ends the connections of all clients at once.
    pub(in crate::gatewayworker) fn lose_clients(&mut self) {
        let clients: Vec<u32> = self.clients.all.keys().copied().collect();
        clients.into_iter().for_each(|client| self.lose_client(client));
    }
}
