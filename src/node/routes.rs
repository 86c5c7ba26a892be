//! Assigns the HTTP routes to the client listener and the admin listener, at startup and after a reload.
mod private;

use std::sync::Arc;

use axum::extract::Request;
use axum::middleware::map_request;

use super::settings::pusher_apps;
use orbweb_api::admin::{CallerAddress, page_router};
use orbweb_api::{Api, admin_router, client_router};
use orbweb_config::Config;
use orbweb_gateway::{ClientAddress, Routes};
use orbweb_hooks::webhooks::LocalEvents;
use orbweb_pusher::{self as pusher, Apps};

/// Returns the HTTP routes of an API, for the gateway. The listeners keep the addresses in `initial` until a restart.
pub(super) fn routes(config: &Config, initial: &Config, api: &Arc<Api>) -> Routes {
    let admin_ui = page_router(api.clone()).layer(map_request(set_caller_address));
    let admin = private::restrict(admin_router(api.clone()).merge(admin_ui), initial);
    let clients = client_router(api.clone());
    let apps = Apps::new(pusher_apps(config, &LocalEvents::default()), &config.pusher.path_prefix);
    let pusher_routes = apps.map(|apps| pusher::routes(apps, api.clone()));
    Routes { clients: clients.merge(pusher_routes.unwrap_or_default()), admin }
}

/// Passes the client address of a request to the API.
async fn set_caller_address(mut request: Request) -> Request {
    if let Some(ClientAddress(from)) = request.extensions().get().copied() {
        request.extensions_mut().insert(CallerAddress(from));
    }
    request
}
