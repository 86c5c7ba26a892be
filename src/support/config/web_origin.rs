//! Matches web origins in the form that browsers send (WHATWG URL standard): lowercase, without a default port, and
//! with international domain names in ASCII.
use url::Url;

use orbweb_protocol::pattern::Pattern;

/// A pattern for allowed origins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OriginPattern {
    form: OriginForm,
    any_port: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum OriginForm {
    /// A normalized origin, with at most one `*` wildcard.
    Text(String),
    /// A lowercase glob such as `https://*.{shop,admin}.example.org`.
    Glob(Box<Pattern>),
}

impl OriginPattern {
    /// Parses an entry of `client.allowed_origins`. The error says why the entry can never match.
    pub fn parse(entry: &str) -> Result<Self, &'static str> {
        let (entry, any_port) = match entry.strip_suffix(":*") {
            Some(portless) => (portless, true),
            None => (entry, false),
        };
        let rest = match entry.split_once("://") {
            // The scheme is optional if the entry starts with `*`.
            None if entry.starts_with('*') => entry,
            None if entry != "null" => return Err("it has no scheme, such as https://"),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("wss") && !rest.is_empty() => {
                return Err("pages come from https://, however they connect");
            }
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("ws") && !rest.is_empty() => {
                return Err("pages come from http://, however they connect");
            }
            Some((_, rest)) => rest,
            None => "",
        };
        let is_simple = entry.matches('*').count() <= 1 && !entry.contains(['{', '?']);
        let text = normalize(entry).filter(|_| is_simple && rest != entry);
        let form = match text {
            Some(text) => OriginForm::Text(text),
            None if rest.contains('/') || !rest.contains(['*', '?', '{', '[']) => {
                return Err("no page has such a host or port");
            }
            None => {
                let pattern = Pattern::parse(&entry.to_lowercase());
                OriginForm::Glob(Box::new(
                    pattern.map_err(|_| "its brackets aren't closed, or it is too long")?,
                ))
            }
        };
        Ok(Self { form, any_port })
    }

    /// Whether the pattern matches an origin, which must have been normalized by [`normalize`].
    pub fn matches(&self, origin: &str) -> bool {
        let origin = if self.any_port { without_port(origin) } else { origin };
        let text = match &self.form {
            OriginForm::Glob(pattern) => return pattern.matches(origin),
            OriginForm::Text(text) => text,
        };
        let Some((start, end)) = text.split_once('*') else { return origin == text };
        let between = origin.strip_prefix(start).and_then(|rest| rest.strip_suffix(end));
        between.is_some_and(|between| !between.contains('/'))
    }
}

/// Normalizes an origin for comparison; `None` if no browser can send it.
pub fn normalize(origin: &str) -> Option<String> {
    let Some((scheme, rest)) = origin.split_once("://") else {
        return (origin == "null").then(|| origin.to_owned());
    };
    if !is_http_scheme(scheme) {
        // Origins of apps and browser extensions don't follow these rules.
        return Some(origin.to_ascii_lowercase());
    }
    let url = Url::parse(origin).ok()?;
    let has_extra_parts =
        url.query().is_some() || url.fragment().is_some() || rest.contains(['/', '\\', '@']);
    (!has_extra_parts).then(|| url.origin().ascii_serialization())
}

/// Whether an origin matches the `Host` of a request. `Host` has no scheme, so a missing port means the default port of
/// the origin's scheme.
pub fn matches_host(origin: &str, host: &str) -> bool {
    let Some((scheme, _)) = origin.split_once("://") else { return false };
    !host.is_empty() && normalize(&format!("{scheme}://{host}")).is_some_and(|own| own == origin)
}

fn is_http_scheme(scheme: &str) -> bool {
    ["http", "https"].iter().any(|web| scheme.eq_ignore_ascii_case(web))
}

fn without_port(origin: &str) -> &str {
    match origin.rsplit_once(':') {
        Some((rest, port)) if port.bytes().all(|b| b.is_ascii_digit()) => rest,
        _ => origin,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allows(entry: &str, origin: &str) -> bool {
        let pattern = OriginPattern::parse(entry).expect(entry);
        normalize(origin).is_some_and(|origin| pattern.matches(&origin))
    }

    #[test]
    fn entries_match_normalized_origins() {
        for (entry, origin) in [
            ("https://Example.ORG", "https://example.org"),
            ("HTTPS://example.org:443", "https://example.org"),
            ("http://example.org:80", "http://example.org"),
            ("https://bücher.example", "https://xn--bcher-kva.example"),
            ("https://*.Bücher.example", "https://shop.xn--bcher-kva.example"),
            ("http://[0:0::1]:8000", "http://[::1]:8000"),
            ("http://localhost:*", "http://localhost:3000"),
            ("http://localhost:*", "http://localhost"),
            ("http://[::1]:*", "http://[::1]"),
            ("https://*.example.org:*", "https://a.b.example.org:8443"),
            ("null", "null"),
            ("file://", "file://"),
            ("chrome-extension://ABC", "chrome-extension://abc"),
            ("https://*.shop-*.Example.org", "https://a.shop-1.example.org"),
            ("https://{shop,admin}.example.org", "https://admin.example.org"),
            ("https://*.{example.org,example.com}:*", "https://a.example.com:8443"),
            ("http{s,}://localhost:30*", "http://localhost:3000"),
            ("*://*.example.org", "https://a.example.org"),
            ("*.example.org", "https://a.example.org"),
            ("https://app[0-9].example.org", "https://app7.example.org"),
            ("https://app?.example.org", "https://app7.example.org"),
        ] {
            assert!(allows(entry, origin), "{entry} doesn't allow {origin}");
        }
    }

    #[test]
    fn entries_match_nothing_else() {
        for (entry, origin) in [
            ("https://example.org", "http://example.org"),
            ("https://example.org", "https://example.org:8443"),
            ("https://example.org:80", "https://example.org"),
            ("https://*.example.org", "https://example.org"),
            ("https://*.example.org", "https://x.example.org.evil.example"),
            ("https://*.example.org", "https://evil.example/.example.org"),
            ("http://localhost:*", "http://localhost.evil.example:80"),
            ("http://localhost:*", "https://localhost"),
            ("https://example.org", "null"),
            ("https://*.shop-*.example.org", "https://a.shop-1.example.org.evil.example"),
            ("https://{shop,admin}.example.org", "https://www.example.org"),
            ("*.example.org", "https://a.example.com"),
        ] {
            assert!(!allows(entry, origin), "{entry} allows {origin}");
        }
    }

    #[test]
    fn an_entry_that_can_never_match_is_rejected_with_the_reason() {
        for (entry, reason) in [
            ("example.org", "scheme"),
            ("wss://example.org", "https://"),
            ("ws://example.org:8000", "http://"),
            ("https://example.org/", "host or port"),
            ("https://example.org:99999", "host or port"),
            ("https://user@example.org", "host or port"),
            ("https://example.org#a", "host or port"),
            ("https://*.{a,b}.example.org/", "host or port"),
            ("https://{a,b.example.org", "brackets"),
            ("https://exa%mple.org", "host or port"),
            ("https://", "host or port"),
        ] {
            let message = OriginPattern::parse(entry).expect_err(entry);
            assert!(message.contains(reason), "{entry}: {message}");
        }
    }

    #[test]
    fn a_host_has_the_default_port_of_the_origins_scheme() {
        for (origin, host) in [
            ("https://a.org", "a.org"),
            ("https://a.org", "A.org:443"),
            ("http://a.org", "a.org:80"),
            ("http://a.org:8000", "a.org:8000"),
            ("http://[::1]:8000", "[::1]:8000"),
            ("https://xn--bcher-kva.example", "bücher.example"),
        ] {
            assert!(matches_host(origin, host), "{origin} {host}");
        }
        for (origin, host) in [
            ("https://a.org", "a.org:80"),
            ("http://a.org:8000", "a.org"),
            ("http://a.org", ""),
            ("null", "null"),
            ("http://a.org", "a.org/"),
            ("http://a.org", "b.org"),
        ] {
            assert!(!matches_host(origin, host), "{origin} {host}");
        }
    }
}
