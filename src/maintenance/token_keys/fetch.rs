//! Fetches a JWKS by HTTP or HTTPS, from the configured address alone.
use std::time::Duration;

use anyhow::{Context as _, ensure};

use crate::config::secret::masked_url;
use crate::root_cas::{explain_error, http_agent};

/// How long the server may take in all.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Longest answer in bytes. A key takes about 500, and up to 2,000 with its certificates.
const BYTES_MAX: u64 = 512 * 1024;

/// The text at an address. It blocks.
pub(super) fn fetch(url: &str) -> anyhow::Result<String> {
    let request = http_agent(url, TIMEOUT)?.get(url);
    let url = masked_url(url);
    let mut response =
        request.call().map_err(explain_error).with_context(|| format!("{url} doesn't answer"))?;
    let status = response.status().as_u16();
    ensure!(status == 200, "{url} answers with status {status}; 200 is expected, and no redirect");
    let body = response.body_mut().with_config().limit(BYTES_MAX).read_to_string();
    body.with_context(|| format!("{url} doesn't answer with a text of at most {BYTES_MAX} bytes"))
}
