//! `POST /api/backup` and `POST /api/restore`, which the commands of the same names call. Their bodies are binary, so
//! they aren't in the method table. Each request is a bounded step, and the command keeps track of the progress.
mod export;
mod restore;

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;

use super::error::ApiError;
use super::{Api, auth};
use orbweb_config::ApiRight::{self, Manage, Publish, Read};
use orbweb_protocol::backup::api::{CONTENT_TYPE, REQUEST_BYTES_MAX, decode_request, encode};
use orbweb_runtime::request_body;

/// The maximum number of these requests that a node serves at once. Each needs a few megabytes.
const REQUESTS_MAX: usize = 2;

/// The state of the two routes.
#[derive(Clone, Debug)]
pub(super) struct Backups {
    slots: u16,
    permits: Arc<Semaphore>,
}

impl Backups {
    pub(super) fn new(slots: u16) -> Self {
        Self { slots, permits: Arc::new(Semaphore::new(REQUESTS_MAX)) }
    }
}

/// `POST /api/backup`. It reveals all data, including names that a key with `read` alone can't list.
pub(super) async fn backup(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, ApiError> {
    let route = Route { name: "backup", rights: &[Read, Manage] };
    route.serve(&api, request, |body| api.export(body)).await
}

/// `POST /api/restore`. It publishes, too.
pub(super) async fn restore(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, ApiError> {
    let route = Route { name: "restore", rights: &[Read, Manage, Publish] };
    route.serve(&api, request, |body| api.restore(body)).await
}

struct Route {
    name: &'static str,
    rights: &'static [ApiRight],
}

impl Route {
    async fn serve<B: DeserializeOwned, R: Serialize, F: Future<Output = Result<R, ApiError>>>(
        &self,
        api: &Api,
        request: Request,
        handle: impl FnOnce(B) -> F,
    ) -> Result<Response, ApiError> {
        let key = api.find_key(request.uri(), request.headers())?;
        let result = async {
            let authorize = |right: &ApiRight| auth::authorize(key, self.name, *right);
            let authorized = self.rights.iter().try_for_each(authorize);
            authorized.inspect_err(|error| api.refused_callers.log(error))?;
            let _permit = api.backups.permits.try_acquire().map_err(|_| ApiError::Busy)?;
            if !api.memory.has_unsent_capacity(0) {
                return Err(ApiError::Busy);
            }
            let tracker = api.memory.unsent_tracker();
            let body = request_body::read(request.into_body(), REQUEST_BYTES_MAX, tracker);
            let body = decode_request(&body.await?).map_err(|error| {
                let name = self.name;
                ApiError::Malformed(format!(
                    "not what `orbweb {name}` of this version sends: {error}"
                ))
            })?;
            let response = handle(body).await?;
            let bytes = api.memory.track_unsent(encode(&response));
            Ok(([(header::CONTENT_TYPE, CONTENT_TYPE)], bytes).into_response())
        };
        let result = result.await;
        let code = result.as_ref().err().map_or(0, |error| error.code().code());
        api.metrics.record_call(self.name, code, &key.name);
        result
    }
}
