//! The HTTP client of backends: one request for each connection.
use std::io::{ErrorKind, IoSlice};
use std::net::SocketAddr;

use anyhow::{Context as _, ensure};
use orbweb_gateway::socket::Socket;

use super::endpoints::Endpoints;
use super::setup::API_KEY;

const ADDRESS: ([u8; 4], u16) = ([10, 2, 0, 1], 10_000);

/// Posts JSON to a node, and returns the response unless it is an error.
pub(crate) async fn post(
    endpoints: &impl Endpoints,
    node: usize,
    path: &str,
    body: &str,
) -> anyhow::Result<String> {
    let response = String::from_utf8(exchange(endpoints, node, path, body.as_bytes()).await?)?;
    let is_success = response.starts_with("HTTP/1.1 200") && !response.contains("\"error\"");
    ensure!(is_success, "{}", response.lines().last().unwrap_or_default());
    Ok(response)
}

/// Posts any bytes, and returns the body of a response with the status 200.
pub(crate) async fn post_bytes(
    endpoints: &impl Endpoints,
    node: usize,
    path: &str,
    body: &[u8],
) -> anyhow::Result<Vec<u8>> {
    let mut response = exchange(endpoints, node, path, body).await?;
    ensure!(response.starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(&response));
    let head_len = response.windows(4).position(|bytes| bytes == b"\r\n\r\n").context("no body")?;
    Ok(response.split_off(head_len + 4))
}

async fn exchange(
    endpoints: &impl Endpoints,
    node: usize,
    path: &str,
    body: &[u8],
) -> anyhow::Result<Vec<u8>> {
    let (socket, severed) = endpoints.dial(node, SocketAddr::from(ADDRESS)).await?;
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: orbweb.test\r\nX-API-Key: {API_KEY}\r\n\
         Connection: close\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    let request = [request.as_bytes(), body].concat();
    let written = socket.try_write_vectored(&[IoSlice::new(&request)])?;
    ensure!(written == request.len(), "a request fits into an empty socket");

    severed.run_until_cancelled(read_to_end(&socket)).await.context("the connection was severed")?
}

async fn read_to_end(socket: &impl Socket) -> anyhow::Result<Vec<u8>> {
    let (mut response, mut buffer) = (Vec::new(), [0; 1024]);
    loop {
        match socket.try_read(&mut buffer) {
            Ok(0) => return Ok(response),
            Ok(len) => response.extend_from_slice(&buffer[..len]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => socket.readable().await?,
            Err(error) => return Err(error.into()),
        }
    }
}
