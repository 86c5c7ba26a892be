//! The HTTP client: a [`connector`] for connection pools, and a blocking [`Request`] for commands and occasional calls.
//! Neither uses a proxy.
use std::io::{self, Read};
use std::time::Duration;

use anyhow::{Context as _, bail};
use axum::body::{Body, BodyDataStream};
use axum::http::{self, HeaderMap, Method, StatusCode, Uri, header};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use rustls::ClientConfig;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, timeout_at};
use url::Url;

use crate::root_cas::{client_config_for, explain_error};

/// The default limit for a response body, in bytes.
const BODY_BYTES_MAX: u64 = 10 * 1024 * 1024;
/// Maximum number of redirects in a row.
const REDIRECTS_MAX: usize = 10;
/// Some firewalls refuse a request without this header.
const USER_AGENT: &str = concat!("orbweb/", env!("CARGO_PKG_VERSION"));

/// Opens HTTP/1 connections, with or without TLS.
pub type Connector = HttpsConnector<HttpConnector>;

/// Returns a connector that uses `tls` for HTTPS URLs.
pub fn connector(tls: ClientConfig) -> Connector {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    HttpsConnectorBuilder::new()
        .with_tls_config(tls)
        .https_or_http()
        .enable_http1()
        .wrap_connector(tcp)
}

/// A request on a connection of its own. Credentials in the URL are sent with Basic authentication.
pub struct Request {
    url: String,
    headers: Vec<(&'static str, String)>,
    /// `None` = the method is `GET`.
    body: Option<Bytes>,
    tls: Option<ClientConfig>,
    follows_redirects: bool,
}

impl Request {
    /// Creates a `GET` request.
    pub fn get(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            headers: Vec::new(),
            body: None,
            tls: None,
            follows_redirects: false,
        }
    }

    /// Creates a `POST` request.
    pub fn post(url: impl Into<String>, body: impl Into<Bytes>) -> Self {
        Self { body: Some(body.into()), ..Self::get(url) }
    }

    /// Creates a `POST` request whose body is JSON.
    pub fn post_json(url: impl Into<String>, json: impl Into<Bytes>) -> Self {
        Self::post(url, json).header("content-type", "application/json")
    }

    /// Adds a header.
    pub fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    /// Replaces the default TLS configuration, which trusts the system's root CAs.
    pub fn tls(self, tls: ClientConfig) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Follows redirects with `GET` requests. By default, a redirect is returned like any other response.
    /// Added headers may hold credentials, so a redirect to another scheme, host or port drops them.
    pub fn follow_redirects(self) -> Self {
        Self { follows_redirects: true, ..self }
    }

    /// Sends the request and waits for the response head. The timeout also covers reading the body. This blocks the
    /// thread, so async code must call it on another one.
    pub fn send(self, timeout: Duration) -> anyhow::Result<Response> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let driver = Driver { runtime: Some(runtime), deadline: Some(Instant::now() + timeout) };
        let (head, body) = driver.block_on(self.exchange())??.into_parts();
        let (body, chunk) = (body.into_data_stream(), Bytes::new());
        Ok(Response { status: head.status, headers: head.headers, body, chunk, driver })
    }

    async fn exchange(mut self) -> anyhow::Result<http::Response<Body>> {
        let tls = self.tls.take().map_or_else(|| client_config_for(&self.url), Ok)?;
        let client: Client<_, Body> =
            Client::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build(connector(tls));
        for _ in 0..=REDIRECTS_MAX {
            let response = client.request(self.build()?).await.map_err(explain_error)?;
            let is_redirect = match response.status().as_u16() {
                301..=303 => true,
                // These two require the same method.
                307 | 308 => self.body.is_none(),
                _ => false,
            };
            if !(is_redirect && self.follows_redirects) {
                return Ok(response.map(Body::new));
            }
            let location = response.headers().get(header::LOCATION);
            let location = location.context("a redirect has no location")?.to_str()?;
            let current = Url::parse(&self.url)?;
            let next = current.join(location)?;
            if next.origin() != current.origin() {
                self.headers.clear();
            }
            (self.url, self.body) = (next.into(), None);
        }
        bail!("too many redirects")
    }

    fn build(&self) -> anyhow::Result<http::Request<Body>> {
        let uri: Uri = self.url.parse()?;
        let mut request = http::Request::builder()
            .method(if self.body.is_some() { Method::POST } else { Method::GET })
            .header(header::USER_AGENT, USER_AGENT)
            .header(header::ACCEPT, "*/*");
        if let Some((credentials, _)) = uri.authority().and_then(|it| it.as_str().rsplit_once('@'))
        {
            let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
            let credentials = STANDARD.encode(format!("{user}:{password}"));
            request = request.header(header::AUTHORIZATION, format!("Basic {credentials}"));
        }
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        Ok(request.uri(uri).body(Body::from(self.body.clone().unwrap_or_default()))?)
    }
}

/// A response with any status. [`Read`] returns its body as it arrives.
pub struct Response {
    /// The caller must check it: a failure status isn't an error here.
    pub status: StatusCode,
    headers: HeaderMap,
    body: BodyDataStream,
    /// The unread part of the last chunk of the body.
    chunk: Bytes,
    driver: Driver,
}

impl Response {
    /// Returns the value of a header, if it is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Removes the timeout, for a body that streams.
    pub fn without_timeout(mut self) -> Self {
        self.driver.deadline = None;
        self
    }

    /// Reads the whole body, with the default limit.
    pub fn text(self) -> io::Result<String> {
        self.text_with_limit(BODY_BYTES_MAX)
    }

    /// Reads the whole body. Fails if it has more than `bytes_max` bytes.
    pub fn text_with_limit(self, bytes_max: u64) -> io::Result<String> {
        let mut reader = self.take(bytes_max + 1);
        let text = io::read_to_string(&mut reader);
        match reader.limit() {
            0 => Err(io::Error::other(format!("the body has more than {bytes_max} bytes"))),
            _ => text,
        }
    }
}

impl Read for Response {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            match self.driver.block_on(self.body.try_next())?.map_err(io::Error::other)? {
                Some(chunk) => self.chunk = chunk,
                None => return Ok(0),
            }
        }
        let length = self.chunk.len().min(buffer.len());
        buffer[..length].copy_from_slice(&self.chunk.split_to(length));
        Ok(length)
    }
}

/// Whether a request or the read of its response has timed out.
pub fn is_timeout(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::TimedOut)
}

/// Runs the connection of one request on the calling thread.
struct Driver {
    /// `None` only during the drop.
    runtime: Option<Runtime>,
    deadline: Option<Instant>,
}

impl Driver {
    fn block_on<T>(&self, future: impl Future<Output = T>) -> io::Result<T> {
        self.runtime.as_ref().expect("the driver isn't dropped").block_on(async {
            match self.deadline {
                Some(deadline) => Ok(timeout_at(deadline, future).await?),
                None => Ok(future.await),
            }
        })
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // A plain drop would wait for a DNS lookup, even after the timeout.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests;
