//! Holds any number of connections in one descriptor: a Unix socket in whose receive queue they wait. So a service
//! manager stores only that one.
//!
//! The first descriptor in the queue is a file in memory with the state of all connections. Their sockets follow, in
//! the same order.
use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixDatagram;

use socket2::Socket;

use super::{SavedConnection, SuspendedConnection};
use orbweb_runtime::descriptors;

pub(super) fn send(connections: Vec<SuspendedConnection>) -> io::Result<UnixDatagram> {
    let saved: Vec<_> = connections.iter().map(|it| &it.saved).collect();
    let mut file = memory_file()?;
    file.write_all(&rmp_serde::to_vec_named(&saved).map_err(io::Error::other)?)?;
    file.rewind()?;
    let sockets = connections.iter().map(|it| it.socket.as_fd());
    let descriptors: Vec<_> = [file.as_fd()].into_iter().chain(sockets).collect();
    let (sender, receiver) = UnixDatagram::pair()?;
    descriptors::send(&sender, &descriptors)?;
    Ok(receiver)
}

/// Returns no connection from a queue that an earlier process has emptied.
pub(super) fn receive(queue: &UnixDatagram) -> io::Result<Vec<SuspendedConnection>> {
    let mut descriptors = descriptors::receive(queue)?.into_iter();
    let Some(file) = descriptors.next() else { return Ok(Vec::new()) };
    let mut bytes = Vec::new();
    File::from(file).read_to_end(&mut bytes)?;
    let saved: Vec<SavedConnection> =
        orbweb_protocol::msgpack::decode_named(&bytes).map_err(io::Error::other)?;
    // After a gap, a client would get the login of another one.
    if saved.len() != descriptors.len() {
        return Err(io::Error::other("the limit of open files is too low for all connections"));
    }
    let connection = |(descriptor, saved)| {
        let socket = Socket::from(descriptor);
        socket.set_cloexec(true)?;
        Ok(SuspendedConnection { socket, saved })
    };
    descriptors.zip(saved).map(connection).collect()
}

#[cfg(target_os = "linux")]
fn memory_file() -> io::Result<File> {
    Ok(rustix::fs::memfd_create("orbweb-connections", rustix::fs::MemfdFlags::CLOEXEC)?.into())
}

#[cfg(not(target_os = "linux"))]
fn memory_file() -> io::Result<File> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux keeps open connections"))
}
