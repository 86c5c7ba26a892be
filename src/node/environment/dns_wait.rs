//! Waits until the host names resolve on which the advertised address depends. Some orchestrators publish a DNS name
//! only after its process responds. So the waiting node serves HTTP health checks: it is alive, but not ready.
use std::convert::Infallible;
use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::routing::get;
use axum::{Json, Router};
use hyper::StatusCode;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::advertise::{AddressFamilies, AddressSelector};
use orbweb_api::Readiness;
use orbweb_config::HostPort;
use orbweb_gateway::socket::tls::{Certificate, TlsSocket};
use orbweb_membership::config::Resolver;
use orbweb_membership::seeds::{LOOKUP_TIMEOUT, STARTUP_LOOKUP_INTERVAL};
use orbweb_runtime::tasks;

/// The number of lookups between two warnings in the log: about one minute.
const LOOKUPS_PER_WARNING: u64 = 60;
/// The maximum number of concurrent requests. Further requests wait.
const REQUESTS_MAX: usize = 64;
/// The timeout for a request and its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after a failed accept.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Waits until a host name resolves to addresses that the mesh socket can use, and returns them.
pub(super) async fn wait_for_addresses(
    name: &HostPort,
    families: AddressFamilies,
    resolver: &Resolver,
) -> Vec<SocketAddr> {
    let mut lookups = 0_u64;
    loop {
        let problem = match timeout(LOOKUP_TIMEOUT, resolver(name.to_string())).await {
            Ok(Ok(resolved)) => {
                let usable = resolved.iter().filter(|address| families.supports(**address));
                let usable: Vec<SocketAddr> = usable.copied().collect();
                if !usable.is_empty() {
                    return usable;
                }
                format!("`mesh_listen` can't use its addresses {resolved:?}")
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the DNS lookup timed out".to_owned(),
        };
        if lookups.is_multiple_of(LOOKUPS_PER_WARNING) {
            tracing::warn!(%name, %problem, "mesh_advertise.unresolved");
        }
        lookups += 1;
        sleep(STARTUP_LOOKUP_INTERVAL).await;
    }
}

/// Waits until a seed resolves, if this machine's own address can't be determined without one.
pub(super) async fn wait_for_route(
    bound: SocketAddr,
    families: AddressFamilies,
    join: &[HostPort],
) -> anyhow::Result<()> {
    for lookups in 0_u64.. {
        let join = join.to_vec();
        let selector = spawn_blocking(move || AddressSelector::new(bound, families, &join)).await?;
        if !selector.needs_resolved_seed() {
            break;
        }
        if lookups.is_multiple_of(LOOKUPS_PER_WARNING) {
            let problem =
                "this machine has no route to the network, and no name in `join` resolves";
            tracing::warn!(problem, "mesh_advertise.unresolved");
        }
        sleep(STARTUP_LOOKUP_INTERVAL).await;
    }
    Ok(())
}

/// Serves health checks on the listener, if there is one, until the future is dropped. Requests in flight are
/// completed.
pub(super) async fn serve_health_checks(
    listener: Option<&TcpListener>,
    certificate: Option<&Arc<Certificate>>,
    reason: &str,
) -> Infallible {
    let Some(listener) = listener else { return pending().await };
    let (routes, permits) = (routes(reason), Arc::new(Semaphore::new(REQUESTS_MAX)));
    loop {
        let permit = permits.clone().acquire_owned().await.expect("the semaphore is never closed");
        match listener.accept().await {
            Ok((io, _)) => {
                let (routes, certificate) = (routes.clone(), certificate.cloned());
                tasks::spawn_isolated(async move {
                    // A client that has disconnected or is too slow gets no response.
                    let _result =
                        timeout(REQUEST_TIMEOUT, serve_connection(io, certificate, routes)).await;
                    drop(permit);
                });
            }
            Err(_) => sleep(ACCEPT_BACKOFF).await,
        }
    }
}

fn routes(reason: &str) -> Router {
    let reasons = vec![reason.to_owned()];
    let not_ready = move || {
        let reasons = reasons.clone();
        async { (StatusCode::SERVICE_UNAVAILABLE, Json(Readiness { ready: false, reasons })) }
    };
    Router::new().route("/healthz", get("ok\n")).fallback(not_ready)
}

/// Serves one request without keep-alive, because the next request may be meant for the started node.
async fn serve_connection(
    io: TcpStream,
    certificate: Option<Arc<Certificate>>,
    routes: Router,
) -> anyhow::Result<()> {
    let service = TowerToHyperService::new(routes);
    let mut http = http1::Builder::new();
    http.keep_alive(false);
    match certificate {
        Some(certificate) => {
            let io = TlsSocket::new(io, certificate.config())?;
            http.serve_connection(TokioIo::new(io), service).await?;
        }
        None => http.serve_connection(TokioIo::new(io), service).await?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::net::UdpSocket;
    use std::sync::atomic::{AtomicU32, Ordering};

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::time::Instant;

    use super::*;

    fn name() -> HostPort {
        "n1.example:7400".parse().expect("a host")
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_is_resolved_until_it_has_a_usable_address() {
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
        let families = AddressFamilies::of(&socket).expect("the address families");
        let lookups = AtomicU32::new(0);
        let [v4, v6]: [SocketAddr; 2] =
            ["10.0.0.1:7400", "[fd00::1]:7400"].map(|text| text.parse().expect("an address"));
        let resolver: Resolver = Arc::new(move |name| {
            assert_eq!(name, "n1.example:7400");
            let response = match lookups.fetch_add(1, Ordering::Relaxed) {
                0 => Err(io::ErrorKind::NotFound.into()),
                1 => Ok(vec![v6]),
                _ => Ok(vec![v6, v4]),
            };
            Box::pin(async { response })
        });
        let started_at = Instant::now();
        assert_eq!(wait_for_addresses(&name(), families, &resolver).await, [v4]);
        assert_eq!(started_at.elapsed(), 2 * STARTUP_LOOKUP_INTERVAL);
    }

    #[tokio::test]
    async fn a_waiting_node_is_healthy_but_not_ready() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound");
        let request_path = async |path: &str| {
            let mut io = TcpStream::connect(address).await.expect("a listener");
            let request = format!("GET {path} HTTP/1.1\r\nhost: n1\r\n\r\n");
            io.write_all(request.as_bytes()).await.expect("a reader");
            let mut response = String::new();
            io.read_to_string(&mut response).await.expect("a response, then EOF");
            response
        };
        tokio::select! {
            never = serve_health_checks(Some(&listener), None, "waits for n1.example") => match never {},
            () = async {
                let healthy = request_path("/healthz").await;
                assert!(healthy.starts_with("HTTP/1.1 200 ") && healthy.ends_with("ok\n"));
                let not_ready = request_path("/readyz").await;
                assert!(not_ready.starts_with("HTTP/1.1 503 "), "{not_ready}");
                assert!(not_ready.contains("waits for n1.example"), "{not_ready}");
            } => {}
        }
    }
}
