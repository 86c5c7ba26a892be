//! Fetches a JWKS over HTTP or HTTPS, from the configured URL only: redirects aren't followed.
use std::time::Duration;

use anyhow::{Context as _, ensure};

use orbweb_config::secret::masked_url;
use orbweb_runtime::root_cas::{explain_error, http_agent};

/// The timeout for the whole request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of the response in bytes. A key takes about 500 bytes, or up to 2,000 with its certificates.
const BYTES_MAX: u64 = 512 * 1024;

/// Returns the response body of a URL. Blocks the thread.
pub(super) fn fetch(url: &str) -> anyhow::Result<String> {
    let request = http_agent(url, TIMEOUT)?.get(url);
    let url = masked_url(url);
    let mut response =
        request.call().map_err(explain_error).with_context(|| format!("{url} doesn't respond"))?;
    let status = response.status().as_u16();
    ensure!(
        status == 200,
        "{url} responded with status {status}; expected 200, and redirects aren't followed"
    );
    let body = response.body_mut().with_config().limit(BYTES_MAX).read_to_string();
    body.with_context(|| format!("{url} didn't return a text body of at most {BYTES_MAX} bytes"))
}
