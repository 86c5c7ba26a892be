//! Warns of an insecure `token.jwks_url`.
use url::{Host, Url};

use crate::Config;
use crate::secret::masked_url;

impl Config {
    /// Warns that a man in the middle could replace the keys that the node fetches.
    pub(super) fn jwks_warning(&self) -> Option<String> {
        let url = Url::parse(self.token.jwks_url.as_ref()?).ok()?;
        let is_local = match url.host()? {
            Host::Domain(name) => name == "localhost",
            Host::Ipv4(address) => address.is_loopback(),
            Host::Ipv6(address) => address.is_loopback(),
        };
        (url.scheme() == "http" && !is_local).then(|| format!(
            "`token.jwks_url` is {}, so anyone on the network path can inject their own key and act as any user: use https://",
            masked_url(url.as_str())
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remote_jwks_url_without_tls_causes_a_warning() {
        for (url, warned) in [
            ("http://login.internal/jwks", true),
            ("http://10.0.0.1/jwks", true),
            ("https://login.internal/jwks", false),
            ("http://localhost:1/jwks", false),
            ("http://127.0.0.2/jwks", false),
            ("http://[::1]/jwks", false),
        ] {
            let mut config = Config::default();
            config.token.jwks_url = Some(url.to_owned());
            let warnings = config.warnings();
            let has_warning = warnings.iter().any(|warning| warning.contains("`token.jwks_url`"));
            assert_eq!(has_warning, warned, "{url}");
        }
    }
}
