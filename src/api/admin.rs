//! The admin page: what the cluster does, for people. It opens with a key of the server API that may read. The page is
//! one file, which fetches nothing from elsewhere; it calls methods of the server API with its session's key. All
//! addresses in it are relative to `/admin`, so that it works in a folder behind a proxy, too.
use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::{from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};

use super::error::ApiError;
use super::{Api, departure, json};
use crate::config::{ApiKey, ApiRight};
use crate::intake::{self, UnreadBody};

mod attempts;
mod origin;
mod page;
mod session;

pub(super) use attempts::Attempts;
pub(super) use session::AdminSessions;

/// Longest body of a login: several times as long as a key.
const LOGIN_BYTES_MAX: usize = 4096;

/// The address of the person who asks, as trusted proxies name it. The composition root adds it to the requests for
/// these routes.
#[derive(Clone, Copy, Debug)]
pub struct CallerAddress(pub IpAddr);

/// The routes of the page. They belong where the server API is.
pub fn page_router(api: Arc<Api>) -> Router {
    Router::new()
        .route("/admin", get(show))
        .route("/admin/", get(back))
        .route("/admin/login", post(login).get(back))
        .route("/admin/logout", post(logout).get(back))
        .route("/admin/key", get(about_key))
        .route("/admin/api/{method}", post(call))
        .layer(from_fn(origin::check))
        .layer(from_fn_with_state(api.clone(), departure::accompany))
        .with_state(api)
}

/// The page, or the form for a key. Nothing else is there without a session.
async fn show(State(api): State<Arc<Api>>, headers: HeaderMap) -> Response {
    match api.session(&headers) {
        Some(_) => page::main(),
        None if api.keys.is_empty() => page::login(StatusCode::OK, page::NO_KEYS),
        None => page::login(StatusCode::OK, ""),
    }
}

/// Answers a reload of a page that a form has led to. The page itself is one level above.
async fn back() -> Response {
    to_page(None)
}

/// Takes the form: `key=KEY`.
async fn login(State(api): State<Arc<Api>>, request: Request) -> Response {
    let from =
        request.extensions().get().map_or(Ipv4Addr::UNSPECIFIED.into(), |CallerAddress(ip)| *ip);
    if !api.attempts.take(from) {
        return page::login(StatusCode::TOO_MANY_REQUESTS, page::TOO_MANY);
    }
    let secured = api.secured || comes_by_tls(request.headers());
    let body = match intake::read(request.into_body(), LOGIN_BYTES_MAX, api.memory.arriving()).await
    {
        Ok(body) => body,
        Err(UnreadBody::TooLong(_)) => {
            return page::login(StatusCode::PAYLOAD_TOO_LARGE, page::WRONG);
        }
        Err(why) => return ApiError::from(why).into_response(),
    };
    let mut fields = url::form_urlencoded::parse(&body);
    let given = fields.find(|(name, _)| name == "key").map(|(_, key)| key);
    let Some(found) = ApiKey::among(&api.keys, given.iter().map(|key| key.trim())) else {
        api.note_stranger(&ApiError::Unauthorized("the API key is wrong"));
        return page::login(StatusCode::UNAUTHORIZED, page::WRONG);
    };
    if !found.rights.contains(&ApiRight::Read) {
        return page::login(StatusCode::FORBIDDEN, page::MAY_NOT_READ);
    }
    api.attempts.forgive(from);
    to_page(Some(&api.sessions.begin(found, api.unix_seconds(), secured)))
}

/// Ends a session in this browser.
async fn logout(State(api): State<Arc<Api>>, headers: HeaderMap) -> Response {
    to_page(api.session(&headers).is_some().then_some(session::END))
}

/// Tells the page the name and the rights of its key.
async fn about_key(State(api): State<Arc<Api>>, headers: HeaderMap) -> Result<Response, ApiError> {
    let key = api.session(&headers).ok_or(NO_SESSION)?;
    let rights: Vec<&str> = of_a_person(key).rights.iter().map(|right| right.name()).collect();
    let about = serde_json::json!({ "name": key.name, "rights": rights });
    Ok(json(&about.to_string()))
}

/// Calls a method of the server API with the session's key.
async fn call(
    State(api): State<Arc<Api>>,
    Path(method): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let key = api.session(request.headers()).ok_or(NO_SESSION)?;
    // Browsers let no form of another site send this.
    let is_json = |kind: &HeaderValue| kind.as_bytes().starts_with(b"application/json");
    if !request.headers().get(header::CONTENT_TYPE).is_some_and(is_json) {
        return Err(ApiError::Malformed("the content type isn't application/json".to_owned()));
    }
    let body = api.take_in(request).await?;
    Ok(json(api.reply(&of_a_person(key), &method, &body).await?.get()))
}

/// The key of a person, who may send test messages by the right `manage`, too.
fn of_a_person(key: &ApiKey) -> Cow<'_, ApiKey> {
    match key.rights.contains(&ApiRight::Manage) {
        true => Cow::Owned(key.clone().with(ApiRight::Publish)),
        false => Cow::Borrowed(key),
    }
}

const NO_SESSION: ApiError = ApiError::Unauthorized("the session is over: reload the page");

/// Leads the browser to the page, with a new cookie.
fn to_page(cookie: Option<&str>) -> Response {
    let mut answer = (StatusCode::SEE_OTHER, [(header::LOCATION, "../admin")]).into_response();
    if let Some(cookie) = cookie.and_then(|cookie| HeaderValue::from_str(cookie).ok()) {
        answer.headers_mut().insert(header::SET_COOKIE, cookie);
    }
    answer
}

/// Whether a proxy in front says that the browser speaks TLS with it.
fn comes_by_tls(headers: &HeaderMap) -> bool {
    headers.get("x-forwarded-proto").is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"https"))
}

impl Api {
    /// The key of a request's session.
    fn session(&self, headers: &HeaderMap) -> Option<&ApiKey> {
        let found = self.sessions.find(&self.keys, headers, self.unix_seconds());
        found.filter(|key| key.rights.contains(&ApiRight::Read))
    }
}
