//! Tests of the admin page's routes: login, and the rights of a session.
use std::convert::Infallible;

use super::*;
use orbweb_config::{ApiKeys, value::Raw, value::SettingValue as _};

const READER: &str = "reader-0123456789";
const SENDER: &str = "sender-0123456789";
const OPERATOR: &str = "operator-0123456789";

fn node_with_admin_keys() -> Node {
    let keys = format!(
        r#"[{{name = "people", rights = ["read"], secret = "{READER}"}}, {{name = "shop", rights = ["publish"], secret = "{SENDER}"}},
            {{name = "night", rights = ["read", "manage"], secret = "{OPERATOR}"}}]"#
    );
    let mut config = config();
    config.api.keys = ApiKeys::read(Raw::Text(&keys)).expect("valid keys");
    node_with(&config, Vec::new())
}

/// Submits the login form, and returns the status, the cookie and the page.
async fn login(node: &Node, key: &str) -> (StatusCode, Option<String>, String) {
    let request = Request::post("/admin/login").body(format!("key={key}").into());
    let (status, headers, page) = node.send(request.expect("a valid request")).await;
    let cookie = headers.get(header::SET_COOKIE).map(|it| it.to_str().expect("text").to_owned());
    (status, cookie, page)
}

/// Calls a method as the admin page does.
async fn call(node: &Node, cookie: &str, content_type: &str, method: &str) -> (StatusCode, Value) {
    let request = Request::post(format!("/admin/api/{method}"))
        .header(header::COOKIE, cookie)
        .header(header::CONTENT_TYPE, content_type);
    let (status, _, body) =
        node.send(request.body(r#"{"user":"u"}"#.into()).expect("a valid request")).await;
    (status, serde_json::from_str(&body).expect("JSON"))
}

#[tokio::test(start_paused = true)]
async fn a_session_has_the_rights_of_its_key() {
    let node = node_with_admin_keys();
    let (status, cookie, _) = login(&node, READER).await;
    let cookie = cookie.expect("a cookie");
    assert!(status == StatusCode::SEE_OTHER && !cookie.contains(READER), "{cookie}");
    let cookie = cookie.split(';').next().expect("its value");
    const JSON: &str = "application/json";
    assert_eq!(call(&node, cookie, JSON, "status").await.1["result"]["nodes"][0]["name"], "n1");
    let (_, refused) = call(&node, cookie, JSON, "disconnect").await;
    assert_eq!(refused["error"]["code"], 103, "the key lacks the right `manage`");
    let (status, _) = call(&node, cookie, "text/plain", "status").await;
    assert_eq!(status, StatusCode::BAD_REQUEST, "a cross-site form can send this content type");
    let (status, _) = call(&node, "orbweb_admin=1.a", JSON, "status").await;
    assert_eq!(status, StatusCode::UNAUTHORIZED);
}

#[tokio::test(start_paused = true)]
async fn the_manage_right_allows_test_messages_only_from_the_page() {
    let node = node_with_admin_keys();
    for (key, code) in [(READER, 103), (OPERATOR, 107)] {
        let (_, cookie, _) = login(&node, key).await;
        let cookie = cookie.expect("a cookie");
        let cookie = cookie.split(';').next().expect("its value");
        // The call lacks a channel, which is checked after the rights.
        let (_, refused) = call(&node, cookie, "application/json", "publish").await;
        assert_eq!(refused["error"]["code"], code, "{refused}");
    }
    let call = Request::post("/api/publish").header("x-api-key", OPERATOR);
    let (_, _, body) = node.send(call.body("{}".into()).expect("a valid request")).await;
    assert!(body.contains("103"), "{body}");
}

/// Fetches a page through a simulated proxy that strips a path prefix. Returns the final URL and the body.
async fn get(node: &Node, cookie: &str, page_url: &url::Url) -> (url::Url, String) {
    let path = page_url.path().strip_prefix("/ops").expect("under the prefix");
    let request = Request::get(path).header(header::COOKIE, cookie).body(Body::empty());
    let (_, headers, page) = node.send(request.expect("a valid request")).await;
    match headers.get(header::LOCATION) {
        Some(to) => {
            Box::pin(get(node, cookie, &resolve(page_url, to.to_str().expect("text")))).await
        }
        None => (page_url.clone(), page),
    }
}

fn resolve(from: &url::Url, to: &str) -> url::Url {
    from.join(to).expect("a URL")
}

#[tokio::test(start_paused = true)]
async fn the_page_works_under_a_path_prefix_behind_a_proxy() {
    let node = node_with_admin_keys();
    let base_url = url::Url::parse("https://a.org/ops/admin").expect("a URL");
    let form = |page: &str| page.split("action=\"").nth(1)?.split('"').next().map(str::to_owned);
    let action = form(&get(&node, "", &base_url).await.1).expect("a form");
    let login_url = resolve(&base_url, &action);
    assert_eq!(login_url.path(), "/ops/admin/login");
    let again = form(&login(&node, "wrong").await.2).expect("a form");
    assert_eq!(resolve(&login_url, &again), login_url);
    let cookie = login(&node, READER).await.1.expect("a cookie");
    assert!(!cookie.contains("Path"), "the path must default to the form's directory: {cookie}");
    let cookie = cookie.split(';').next().expect("its value");
    for opened in ["admin", "admin/", "admin/login"] {
        let (page_url, page) = get(&node, cookie, &resolve(&base_url, opened)).await;
        assert_eq!(page_url, base_url, "{opened}");
        assert_eq!(form(&page).as_deref(), Some("admin/logout"));
        assert!(page.contains("fetchJson(\"admin/key\")") && !page.contains("`/admin"));
    }
}

#[tokio::test(start_paused = true)]
async fn the_login_form_explains_why_a_key_is_rejected() {
    let node = node_with_admin_keys();
    let (status, cookie, page) = login(&node, SENDER).await;
    assert_eq!((status, cookie), (StatusCode::FORBIDDEN, None));
    assert!(page.contains("lacks the right `read`"), "{page}");
    for _ in 1..10 {
        let (status, cookie, page) = login(&node, "wrong").await;
        assert_eq!((status, cookie), (StatusCode::UNAUTHORIZED, None));
        assert!(page.contains("Unknown key"), "{page}");
    }
    let (status, ..) = login(&node, READER).await;
    assert_eq!(status, StatusCode::TOO_MANY_REQUESTS, "even with a valid key");
}

#[tokio::test(start_paused = true)]
async fn a_request_body_that_never_completes_times_out() {
    let node = node_with_admin_keys();
    for path in ["/admin/login", "/api/status", "/api"] {
        let request = Request::post(path).header("x-api-key", OPERATOR);
        let body = Body::from_stream(futures_util::stream::pending::<Result<Bytes, Infallible>>());
        let started_at = tokio::time::Instant::now();
        let (status, headers, _) = node.send(request.body(body).expect("a valid request")).await;
        assert_eq!(
            (status, started_at.elapsed().as_secs()),
            (StatusCode::REQUEST_TIMEOUT, 10),
            "{path}"
        );
        assert_eq!(headers[header::CONNECTION], "close");
    }
}

#[tokio::test(start_paused = true)]
async fn cross_origin_pages_can_neither_log_in_nor_log_out() {
    let node = node_with_admin_keys();
    let (_, cookie, _) = login(&node, READER).await;
    let cookie = cookie.expect("a cookie");
    for (path, origin, status) in [
        ("/admin/logout", "http://n1.org:8001", StatusCode::FORBIDDEN),
        ("/admin/login", "https://evil.org", StatusCode::FORBIDDEN),
        ("/admin/api/status", "null", StatusCode::FORBIDDEN),
        ("/admin/logout", "http://n1.org:8000", StatusCode::SEE_OTHER),
    ] {
        let request = Request::post(path)
            .header(header::HOST, "n1.org:8000")
            .header(header::ORIGIN, origin)
            .header(header::COOKIE, cookie.split(';').next().expect("its value"));
        let request = request.body(format!("key={READER}").into()).expect("a valid request");
        let (actual, headers, _) = node.send(request).await;
        assert_eq!(actual, status, "{path} from {origin}");
        assert_eq!(headers.contains_key(header::SET_COOKIE), status == StatusCode::SEE_OTHER);
    }
}
