//! Tests of which listener serves which routes.
use std::net::SocketAddr;

use tokio::net::TcpListener;
use tokio::task::{LocalSet, spawn_blocking};

use super::*;
use crate::node::STOP_TIMEOUT_MIN;
use orbweb_gateway as gateway;
use orbweb_runtime::http_client::Request;

fn status_of(request: Request) -> u16 {
    request.send(std::time::Duration::from_secs(60)).expect("a response").status.as_u16()
}

/// Returns the HTTP status of a `GET` request for each path.
async fn statuses<const N: usize>(address: SocketAddr, paths: [&'static str; N]) -> [u16; N] {
    let status = move |path| status_of(Request::get(format!("http://{address}{path}")));
    spawn_blocking(move || paths.map(status)).await.expect("no panic")
}

#[tokio::test]
async fn admin_routes_are_served_only_on_the_admin_listener_if_there_is_one() {
    const PATHS: [&str; 4] = ["/healthz", "/metrics", "/api/status", gateway::PATH];
    let loopback = ([127, 0, 0, 1], 0).into();
    for has_admin_listener in [false, true] {
        let mut config = Config { listen: loopback, ..Config::default() };
        config.admin_listen = has_admin_listener.then_some(loopback);
        config.client.shards = 2;
        LocalSet::new()
            .run_until(async {
                let environment = Environment::bind(&config).expect("free ports");
                let clients = environment.local_address;
                let admin = environment.admin.as_ref().map(TcpListener::local_addr);
                let node = start(config, environment).await.expect("a node");
                match admin {
                    None => assert_eq!(statuses(clients, PATHS).await, [200, 200, 401, 426]),
                    Some(admin) => {
                        assert_eq!(statuses(clients, PATHS).await, [404, 404, 404, 426]);
                        let admin = admin.expect("a bound socket");
                        assert_eq!(statuses(admin, PATHS).await, [200, 200, 401, 404]);
                    }
                }
                node.stop(STOP_TIMEOUT_MIN).await;
            })
            .await;
    }
}

#[tokio::test]
async fn behind_a_proxy_wrong_keys_lock_out_only_the_client_that_sends_them() {
    let mut config = Config { listen: ([127, 0, 0, 1], 0).into(), ..Config::default() };
    config.client.shards = 2;
    config.client.trusted_proxies = vec!["127.0.0.1".parse().expect("a network")];
    LocalSet::new()
        .run_until(async {
            let environment = Environment::bind(&config).expect("free ports");
            let login = format!("http://{}/admin/login", environment.local_address);
            let node = start(config, environment).await.expect("a node");
            let statuses_seen = spawn_blocking(move || {
                let wrong_key = |client_ip: &str| {
                    status_of(
                        Request::post(&login, "key=wrong").header("x-forwarded-for", client_ip),
                    )
                };
                let attempts_allowed = (0..20).take_while(|_| wrong_key("1.1.1.1") == 401).count();
                (attempts_allowed, wrong_key("1.1.1.1"), wrong_key("2.2.2.2"))
            });
            assert_eq!(statuses_seen.await.expect("no panic"), (10, 429, 401));
            node.stop(STOP_TIMEOUT_MIN).await;
        })
        .await;
}
