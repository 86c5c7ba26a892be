//! Fetches a JWKS over HTTP or HTTPS, from the configured URL only: redirects aren't followed.
use std::time::Duration;

use anyhow::{Context as _, ensure};

use orbweb_config::secret::masked_url;
use orbweb_runtime::http_client::Request;

/// The timeout for the whole request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of the response in bytes. A key takes about 500 bytes, or up to 2,000 with its certificates.
const BYTES_MAX: u64 = 512 * 1024;

/// Returns the response body of a URL. Blocks the thread.
pub(super) fn fetch(url: &str) -> anyhow::Result<String> {
    let response = Request::get(url).send(TIMEOUT);
    let url = masked_url(url);
    let response = response.with_context(|| format!("{url} doesn't respond"))?;
    let status = response.status.as_u16();
    ensure!(
        status == 200,
        "{url} responded with status {status}; expected 200, and redirects aren't followed"
    );
    let body = response.text_with_limit(BYTES_MAX);
    body.with_context(|| format!("{url} didn't return a text body of at most {BYTES_MAX} bytes"))
}
