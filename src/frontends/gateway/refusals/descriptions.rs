//! Descriptions of the refusal causes, for cluster events, and the metric of each cause.
use super::{Cause, Refusals};
use orbweb_runtime::metrics::{Encoder, Metrics, counter};

impl Metrics for Refusals {
    fn encode(&self, encoder: &mut Encoder<'_>) {
        for (cause, (name, count)) in Cause::ALL.iter().zip(self.counts()) {
            let (description, advice) = (cause.description(), cause.advice());
            let help = format!("Client requests refused because {description}. {advice}");
            encoder.add(&format!("orbweb_gateway_{name}"), &help, &counter(count));
        }
    }
}

impl Cause {
    /// The problem, as a clause that completes "n1 refused a client: …".
    pub(super) const fn description(self) -> &'static str {
        match self {
            Self::Origin => "its origin isn't allowed",
            Self::Protocol => "it uses a protocol that this node doesn't support",
            Self::Handshake => "its request isn't a WebSocket handshake",
            Self::Head => "its request had too many or too long headers, such as cookies",
            Self::Connections => "the node has reached client.connections_max",
            Self::Files => "the node has reached its open file limit",
            Self::Requests => "too many HTTP requests were open",
            Self::Busy => "the node was overloaded with new connections",
            Self::Accept => "the accept system call failed",
            Self::Tls => "TLS failed",
            Self::NoToken => "it sent no token, and anonymous clients aren't allowed",
            Self::TokenForm => "its token isn't a JWT",
            Self::TokenSecret => "its token was signed with another key",
            Self::TokenRevoked => "its token was revoked",
            Self::TokenKey => "the key of its token is still being fetched",
            Self::TokenAlgorithm => "its token uses an algorithm for which no key is configured",
            Self::TokenClaim => "its token has an invalid claim",
            Self::TokenTime => "its token has expired, or isn't valid yet",
            Self::App => "its app is unknown, or a signature was made with another secret",
            Self::Framing => "its message was malformed or too long",
            Self::Command => "its command is invalid",
            Self::UnknownChannel => "the namespace of the channel isn't configured",
            Self::Permission => "the configuration doesn't permit the operation",
            Self::NotAvailable => "the method or feature isn't available",
            Self::NoWorker => "no worker of GatewayWorker is connected",
            Self::Session => "its user's session wasn't available in time",
            Self::Stale => "it sent no connect command in time",
            Self::Slow => "it read too slowly",
            Self::Silent => "it didn't respond to a ping",
            Self::Memory => {
                "the node is out of memory for client input, stored data or unread output"
            }
            Self::Rate => "it exceeded a rate or size limit",
            Self::UserConnections => "its user has too many connections",
            Self::AddressConnections => "its address has too many connections",
            Self::UserRate => "its user connects too often, or sends too much",
            Self::AddressRate => "its address connects too often, or sends too much",
            Self::NamespaceRate => "the namespace's rate limit was exceeded",
        }
    }

    /// When an operator should be concerned, and what to do.
    pub(super) const fn advice(self) -> &'static str {
        match self {
            Self::Origin => "If the site is yours, add it to client.allowed_origins",
            Self::Protocol => "If nonzero: update the SDK of these clients",
            Self::Handshake => "If high: a reverse proxy doesn't forward WebSocket upgrades",
            Self::Head => "If nonzero: set fewer cookies, or list fewer channels in the URL",
            Self::Connections => "If nonzero: add nodes",
            Self::Files => "If nonzero: raise the open file limit, or add nodes",
            Self::Requests => "If nonzero: look for callers that keep requests open",
            Self::Busy => "Normal briefly after a node fails; if it lasts: add nodes or CPU cores",
            Self::Accept => "If nonzero: see client.refused in the log for the error",
            Self::Tls => {
                "If high: check the certificate, and for https URLs while client.tls is off"
            }
            Self::NoToken => "If high: an application connects before its user has logged in",
            Self::TokenForm => "If nonzero: your backend issues tokens that aren't JWTs",
            Self::TokenSecret => "If nonzero: your backend and this node have different keys",
            Self::TokenRevoked => {
                "Normal after a revocation; later: a client still uses an old token"
            }
            Self::TokenKey => "If it lasts over a minute: token.jwks_url is unreachable",
            Self::TokenAlgorithm => "If nonzero: add the key to token.keys",
            Self::TokenClaim => "If nonzero: fix how your backend issues tokens",
            Self::TokenTime => "If high: clients don't refresh their tokens, or a clock is wrong",
            Self::App => {
                "If nonzero: your application and this node have different keys or secrets"
            }
            Self::Framing => "If high: an application sends more than message_max allows",
            Self::Command => "If high after a release of your application: it has a bug",
            Self::UnknownChannel => "If nonzero: add the namespace, or fix the application",
            Self::Permission => {
                "If high: the namespace is missing an option, or clients try forbidden operations"
            }
            Self::NotAvailable => "If high: an application needs an option that is off",
            Self::NoWorker => "If nonzero: start the PHP workers",
            Self::Session => "If it lasts: nodes are missing, or out of memory",
            Self::Stale => "If high: clients open connections and don't use them",
            Self::Slow => "If high: too much is sent to clients on slow networks",
            Self::Silent => "Normal for phones that lose their network",
            Self::Memory => "If nonzero: raise memory_max, or add nodes",
            Self::Rate => "If high: an application retries without backoff",
            Self::UserConnections => {
                "If high: pages leave connections open, or per_user is too strict"
            }
            Self::AddressConnections => "If many users share one address: raise per_address",
            Self::UserRate => {
                "If high: an application retries in a loop, or per_user is too strict"
            }
            Self::AddressRate => "If many users share one address: raise per_address",
            Self::NamespaceRate => "If high: raise the namespace's limit, or publish less",
        }
    }
}
