//! The QUIC configuration of links between nodes, and the UDP endpoint that dials and accepts. Called at start-up; it
//! knows nothing about links.
use std::io;
use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{
    AckFrequencyConfig, AsyncUdpSocket, ClientConfig, Endpoint, EndpointConfig, Runtime,
    ServerConfig, TimeSource, TransportConfig, VarInt,
};

/// The log target of this file; see [`crate::LOG`].
const LOG: &str = "orbweb::peers::transport";
use ring::hmac;

use super::congestion::BoundedBbrFactory;
use super::run_clock::RunClock;
use super::socket::MeshSocket;
use super::tls::{Tls, first_eight_bytes};
use super::{PeersConfig, PeersError};
use orbweb_runtime::secret::Secret;

/// Keep-alives sent within one idle timeout, when there is nothing else to send.
const KEEPALIVES_PER_TIMEOUT: u32 = 4;
/// Maximum ACK delay. A lost packet that nothing follows is retransmitted this much later. With the default of 25 ms,
/// this delay makes up the whole tail latency at 1 % loss. An even shorter delay costs packets and wake-ups on a link
/// that carries a few hundred messages a second.
const ACK_DELAY: Duration = Duration::from_millis(5);
/// The receive window of one QUIC stream.
const STREAM_WINDOW: u32 = 4 << 20;
/// The window for all four QUIC streams of a link together, so that an unread stream never blocks another.
const LINK_WINDOW: u32 = 4 * STREAM_WINDOW;
/// Maximum open streams of a peer: four, plus headroom for kinds that later versions add.
const STREAMS_MAX: u32 = 16;
/// The requested size of the socket's kernel buffers; the kernel may grant less.
pub const SOCKET_BUFFER_BYTES: usize = 4 << 20;
/// Maximum pending incoming connections. Each gets a QUIC Retry packet or a quick refusal.
const INCOMING_MAX: usize = 1024;
/// Bytes of early packets buffered for one pending connection.
const INCOMING_BYTES: u64 = 64 << 10;
/// Bytes of early packets buffered for all pending connections together.
const INCOMING_BYTES_TOTAL: u64 = 4 << 20;

/// Wraps the caller's UDP socket for QUIC, and returns it with the runtime that drives it. Requests large kernel
/// buffers, and logs if they aren't granted. Calls `on_receive` with the number of datagrams after each receive.
pub fn udp(
    socket: UdpSocket,
    on_receive: fn(u32),
) -> io::Result<(Arc<dyn AsyncUdpSocket>, Arc<dyn Runtime>)> {
    let socket_ref = socket2::SockRef::from(&socket);
    socket_ref.set_recv_buffer_size(SOCKET_BUFFER_BYTES)?;
    socket_ref.set_send_buffer_size(SOCKET_BUFFER_BYTES)?;
    let (receive, send) = (socket_ref.recv_buffer_size()?, socket_ref.send_buffer_size()?);
    if receive.min(send) < SOCKET_BUFFER_BYTES {
        let wanted = SOCKET_BUFFER_BYTES;
        tracing::info!(target: LOG, receive, send, wanted, "socket.buffers_small");
    }
    Ok((Arc::new(MeshSocket::new(socket, on_receive)?), Arc::new(quinn::TokioRuntime)))
}

/// The clock for Retry tokens: the time since the endpoint started. So a change of the system clock doesn't invalidate
/// tokens. Only the endpoint that issued a token reads it.
struct MonotonicClock {
    runtime: Arc<dyn Runtime>,
    started_at: Instant,
}

impl TimeSource for MonotonicClock {
    fn now(&self) -> SystemTime {
        UNIX_EPOCH + self.runtime.now().duration_since(self.started_at)
    }
}

/// Creates the node's endpoint, a dialler, and the TLS configuration of both.
pub(super) fn endpoint(
    config: &PeersConfig,
    socket: Arc<dyn AsyncUdpSocket>,
    runtime: Arc<dyn Runtime>,
) -> Result<(Endpoint, Dialler, Tls), PeersError> {
    let tls = Tls::new(&config.credentials, &config.node)?;
    let transport = Arc::new(transport_config(config));
    let crypto = QuicServerConfig::try_from(tls.server.clone())?;
    let mut server = ServerConfig::with_crypto(Arc::new(crypto));
    server
        .transport_config(transport.clone())
        .time_source(Arc::new(MonotonicClock {
            runtime: runtime.clone(),
            started_at: runtime.now(),
        }))
        .migration(false)
        .max_incoming(INCOMING_MAX)
        .incoming_buffer_size(INCOMING_BYTES)
        .incoming_buffer_size_total(INCOMING_BYTES_TOTAL);
    let mut client = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls.client.clone())?));
    client.transport_config(transport);
    let names = [config.cluster.as_bytes(), config.node.name.as_str().as_bytes()];
    let settings = endpoint_config(&config.credentials.secret, &names);
    let runtime = Arc::new(RunClock::new(runtime, config.idle_timeout / KEEPALIVES_PER_TIMEOUT));
    let dialler = Dialler { endpoint_config: settings.clone(), client, runtime: runtime.clone() };
    let mut endpoint = Endpoint::new_with_abstract_socket(settings, Some(server), socket, runtime)
        .map_err(PeersError::Socket)?;
    endpoint.set_default_client_config(dialler.client.clone());
    Ok((endpoint, dialler, tls))
}

/// The configuration for dialling from a port other than that of the node's endpoint.
pub(super) struct Dialler {
    endpoint_config: EndpointConfig,
    client: ClientConfig,
    runtime: Arc<dyn Runtime>,
}

impl Dialler {
    /// Creates an endpoint on an ephemeral port. It runs until its connections are closed.
    pub(super) fn endpoint(&self, ip: IpAddr) -> io::Result<Endpoint> {
        let socket = Arc::new(MeshSocket::new(UdpSocket::bind((ip, 0))?, |_| ())?);
        let (settings, runtime) = (self.endpoint_config.clone(), self.runtime.clone());
        let mut endpoint = Endpoint::new_with_abstract_socket(settings, None, socket, runtime)?;
        endpoint.set_default_client_config(self.client.clone());
        Ok(endpoint)
    }
}

/// Derives the keys for stateless resets and connection ids from the secret and the node's name. So a node that
/// restarts at its old address recognises packets for its previous process, and responds with resets that its peers
/// accept. They don't have to wait for their idle timeout.
fn endpoint_config(secret: &Secret, names: &[&[u8]]) -> EndpointConfig {
    let reset = hmac::Key::new(hmac::HMAC_SHA256, &secret.derive("stateless reset", names));
    let ids = u64::from_le_bytes(first_eight_bytes(&secret.derive("connection ids", names)));
    let mut settings = EndpointConfig::new(Arc::new(reset));
    settings
        .cid_generator(move || Box::new(quinn_proto::HashedConnectionIdGenerator::from_key(ids)));
    settings
}

fn transport_config(&PeersConfig { idle_timeout, uses_bbr, .. }: &PeersConfig) -> TransportConfig {
    let mut acks = AckFrequencyConfig::default();
    acks.max_ack_delay(Some(ACK_DELAY)).ack_eliciting_threshold(2u32.into());
    let idle = VarInt::from_u32(idle_timeout.as_millis() as u32);
    let mut transport = TransportConfig::default();
    transport
        .max_idle_timeout(Some(idle.into()))
        .keep_alive_interval(Some(idle_timeout / KEEPALIVES_PER_TIMEOUT))
        .initial_rtt(Duration::from_millis(20))
        .max_concurrent_uni_streams(STREAMS_MAX.into())
        .max_concurrent_bidi_streams(0u32.into())
        .datagram_receive_buffer_size(None)
        .stream_receive_window(STREAM_WINDOW.into())
        .receive_window(LINK_WINDOW.into())
        .send_window(LINK_WINDOW.into())
        .ack_frequency_config(Some(acks));
    if uses_bbr {
        transport.congestion_controller_factory(Arc::new(BoundedBbrFactory));
    }
    transport
}
