//! The causes of refusals in words: for events that people read, and for the help texts of metrics.
use super::Cause;

impl Cause {
    /// The mistake, as a part of a sentence: "n1 refused a client: …".
    pub(super) const fn description(self) -> &'static str {
        match self {
            Self::Origin => "web pages of its origin may not connect",
            Self::Protocol => "it speaks a protocol that this node doesn't know",
            Self::Handshake => "its request isn't a WebSocket handshake",
            Self::Head => "its request had too many or too long headers, such as cookies",
            Self::Connections => "the node is full, as client.connections_max says",
            Self::Files => "the node has no open files left",
            Self::Requests => "too many HTTP requests were open",
            Self::Busy => "the node was behind with clients that connect",
            Self::Accept => "the system couldn't hand it over",
            Self::Tls => "TLS failed",
            Self::NoToken => "it sent no token, and anonymous clients aren't allowed",
            Self::TokenForm => "its token isn't a JWT",
            Self::TokenSecret => "its token was signed with another key",
            Self::TokenRevoked => "its token was revoked",
            Self::TokenKey => "the key of its token is still being fetched",
            Self::TokenAlgorithm => "its token was signed by an algorithm without a key here",
            Self::TokenClaim => "its token has a wrong claim",
            Self::TokenTime => "the time of its token is over, or hasn't come",
            Self::App => "its app is unknown, or a signature was made with another secret",
            Self::Framing => "its message was broken or too long",
            Self::Command => "its command makes no sense",
            Self::UnknownChannel => "the namespace of the channel isn't configured",
            Self::Permission => "the configuration doesn't allow what it wanted",
            Self::NotAvailable => "the method or feature isn't there",
            Self::NoWorker => "no worker of GatewayWorker is connected",
            Self::Stale => "it sent no connect command in time",
            Self::Slow => "it read too slowly",
            Self::Silent => "it answered no ping",
            Self::Memory => {
                "the node has no memory for more of what clients send, keep there or haven't read"
            }
            Self::Rate => "it sent too much",
            Self::UserConnections => "its user has too many connections",
            Self::AddressConnections => "its address has too many connections",
            Self::UserRate => "its user connects too often, or sends too much",
            Self::AddressRate => "its address connects too often, or sends too much",
            Self::NamespaceRate => "too much is sent to the namespace",
        }
    }

    /// When somebody should worry, and what to do then.
    pub(super) const fn advice(self) -> &'static str {
        match self {
            Self::Origin => "If the site is yours, add it to client.allowed_origins",
            Self::Protocol => "Any: update the SDK of these clients",
            Self::Handshake => "Many: a proxy in front doesn't pass WebSocket on",
            Self::Head => "Any: let pages set fewer cookies, or name fewer channels in an address",
            Self::Connections => "Any: add nodes",
            Self::Files => "Any: raise the limit of open files, or add nodes",
            Self::Requests => "Any: look for callers that keep requests open",
            Self::Busy => "Normal for seconds after a node's death; for longer: add nodes or cores",
            Self::Accept => "Any: client.refused in the log names the error",
            Self::Tls => "Many: look at the certificate, and at https where client.tls is off",
            Self::NoToken => "Many: an application connects before its user has logged in",
            Self::TokenForm => "Any: your backend gives clients something else than tokens",
            Self::TokenSecret => "Any: your backend and this node have different keys",
            Self::TokenRevoked => "Normal after a revocation; later: somebody uses an old token",
            Self::TokenKey => "For more than a minute: token.jwks_url can't be reached",
            Self::TokenAlgorithm => "Any: add the key to token.keys",
            Self::TokenClaim => "Any: correct how your backend makes tokens",
            Self::TokenTime => "Many: clients don't renew their tokens, or a clock is wrong",
            Self::App => "Any: your application and this node have different keys or secrets",
            Self::Framing => "Many: an application sends more than message_max allows",
            Self::Command => "Many after a release of your application: it has a mistake",
            Self::UnknownChannel => "Any: add the namespace, or correct the application",
            Self::Permission => {
                "Many: the namespace lacks an option, or somebody tries what is forbidden"
            }
            Self::NotAvailable => "Many: an application needs an option that is off",
            Self::NoWorker => "Any: start the PHP workers",
            Self::Stale => "Many: somebody opens connections and doesn't use them",
            Self::Slow => "Many: too much is sent to weak networks",
            Self::Silent => "Normal for phones that lose their network",
            Self::Memory => "Any: raise memory_max, or add nodes",
            Self::Rate => "Many: an application repeats something without a pause",
            Self::UserConnections => {
                "Many: pages leave connections open, or per_user is too strict"
            }
            Self::AddressConnections => "Many users behind one address: raise per_address",
            Self::UserRate => "Many: an application repeats something, or per_user is too strict",
            Self::AddressRate => "Many users behind one address: raise per_address",
            Self::NamespaceRate => "Many: raise the namespace's limit, or publish less",
        }
    }
}
