//! The admin page: a web UI that shows the state of the cluster. Login requires a server API key with the right `read`.
//! The page is a single file that loads no external resources, and it calls server API methods with the session's key.
//! All its URLs are relative to `/admin`, so it also works under a path prefix behind a proxy.
use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::{from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};

use super::Api;
use super::admin_session::CLEAR_COOKIE;
use super::error::ApiError;
use super::response::json;
use super::routes::track_calls;
use orbweb_config::{ApiKey, ApiRight};
use orbweb_runtime::request_body::{self, BodyError};

mod origin;
mod page;

/// Maximum size of a login body in bytes: several times the length of a key.
const LOGIN_BYTES_MAX: usize = 4096;

/// The caller's IP address, as reported by trusted proxies. The composition root adds it to the requests for these
/// routes.
#[derive(Clone, Copy, Debug)]
pub struct CallerAddress(pub IpAddr);

/// The routes of the admin page. Serve them on the same listener as the server API.
pub fn page_router(api: Arc<Api>) -> Router {
    if !api.serves_admin_page {
        return Router::new();
    }

    Router::new()
        .route("/admin", get(index))
        .route("/admin/", get(redirect_back))
        .route("/admin/login", post(login).get(redirect_back))
        .route("/admin/logout", post(logout).get(redirect_back))
        .route("/admin/key", get(key_info))
        .route("/admin/api/{method}", post(call))
        .layer(from_fn(origin::check))
        .layer(from_fn_with_state(api.clone(), track_calls))
        .with_state(api)
}

/// Serves the page, or only the login form if the request has no session.
async fn index(State(api): State<Arc<Api>>, headers: HeaderMap) -> Response {
    match api.session(&headers) {
        Some(_) => page::main(),
        None if api.keys.is_empty() => page::login(StatusCode::OK, page::NO_KEYS),
        None => page::login(StatusCode::OK, ""),
    }
}

/// Redirects a reload of a form's target URL to the page, which is one level up.
async fn redirect_back() -> Response {
    redirect_to_page(None)
}

/// Handles the login form: `key=KEY`.
async fn login(State(api): State<Arc<Api>>, request: Request) -> Response {
    let address =
        request.extensions().get().map_or(Ipv4Addr::UNSPECIFIED.into(), |CallerAddress(ip)| *ip);
    if !api.login_limiter.try_acquire(address) {
        return page::login(StatusCode::TOO_MANY_REQUESTS, page::TOO_MANY_ATTEMPTS);
    }
    let uses_tls = api.uses_tls || is_forwarded_https(request.headers());
    let body = match request_body::read(
        request.into_body(),
        LOGIN_BYTES_MAX,
        api.memory.incoming_tracker(),
    )
    .await
    {
        Ok(body) => body,
        Err(BodyError::TooLarge(_)) => {
            return page::login(StatusCode::PAYLOAD_TOO_LARGE, page::INVALID_KEY);
        }
        Err(error) => return ApiError::from(error).into_response(),
    };
    let mut fields = url::form_urlencoded::parse(&body);
    let submitted = fields.find(|(name, _)| name == "key").map(|(_, key)| key);
    let Some(api_key) = ApiKey::find_match(&api.keys, submitted.iter().map(|key| key.trim()))
    else {
        api.record_unauthorized(&ApiError::Unauthorized("the API key is wrong"));
        return page::login(StatusCode::UNAUTHORIZED, page::INVALID_KEY);
    };
    if !api_key.rights.contains(&ApiRight::Read) {
        return page::login(StatusCode::FORBIDDEN, page::NO_READ_RIGHT);
    }
    api.login_limiter.reset(address);
    redirect_to_page(Some(&api.sessions.create(api_key, api.unix_seconds(), uses_tls)))
}

/// Clears the session cookie in this browser.
async fn logout(State(api): State<Arc<Api>>, headers: HeaderMap) -> Response {
    redirect_to_page(api.session(&headers).is_some().then_some(CLEAR_COOKIE))
}

/// Returns the name and the rights of the session's key.
async fn key_info(State(api): State<Arc<Api>>, headers: HeaderMap) -> Result<Response, ApiError> {
    let key = api.session(&headers).ok_or(NO_SESSION)?;
    let rights: Vec<&str> = with_page_rights(key).rights.iter().map(|right| right.name()).collect();
    let info = serde_json::json!({ "name": key.name, "rights": rights });
    Ok(json(&info.to_string()))
}

/// Calls a method of the server API with the session's key.
async fn call(
    State(api): State<Arc<Api>>,
    Path(method): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let key = api.session(request.headers()).ok_or(NO_SESSION)?;
    // CSRF protection: a cross-site form can't send this content type.
    let is_json =
        |content_type: &HeaderValue| content_type.as_bytes().starts_with(b"application/json");
    if !request.headers().get(header::CONTENT_TYPE).is_some_and(is_json) {
        return Err(ApiError::Malformed("the content type isn't application/json".to_owned()));
    }
    let body = api.read_authenticated_body(request).await?;
    Ok(json(api.reply(&with_page_rights(key), &method, &body).await?.get()))
}

/// Returns the key with the rights that it has on the admin page, where `manage` also allows test messages.
fn with_page_rights(key: &ApiKey) -> Cow<'_, ApiKey> {
    match key.rights.contains(&ApiRight::Manage) {
        true => Cow::Owned(key.clone().with_right(ApiRight::Publish)),
        false => Cow::Borrowed(key),
    }
}

const NO_SESSION: ApiError = ApiError::Unauthorized("the session has expired: reload the page");

/// Redirects the browser to the page, and sets the cookie if one is given.
fn redirect_to_page(cookie: Option<&str>) -> Response {
    let mut response = (StatusCode::SEE_OTHER, [(header::LOCATION, "../admin")]).into_response();
    if let Some(cookie) = cookie.and_then(|cookie| HeaderValue::from_str(cookie).ok()) {
        response.headers_mut().insert(header::SET_COOKIE, cookie);
    }
    response
}

/// Whether a reverse proxy reports that the browser connected over TLS.
fn is_forwarded_https(headers: &HeaderMap) -> bool {
    headers.get("x-forwarded-proto").is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"https"))
}

impl Api {
    /// Returns the API key of the request's session.
    fn session(&self, headers: &HeaderMap) -> Option<&ApiKey> {
        let api_key = self.sessions.find(&self.keys, headers, self.unix_seconds());
        api_key.filter(|key| key.rights.contains(&ApiRight::Read))
    }
}
