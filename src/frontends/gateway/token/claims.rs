//! The claims of connect tokens and subscription tokens. They have the same meaning as in Centrifugo.
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;

use orbweb_centrifuge::{Filter, FilterError, FilterNode};
use orbweb_runtime::memory::MemoryBudget;

use super::parse::{excerpt, parse_claim, parse_part, parse_payload, parse_time, raw_fields};
use super::{AHEAD_SECONDS_MAX, KeySource, LEEWAY_SECONDS, Lifetime, TokenError, TokenVerifier};

/// Maximum size of a token id in bytes. The session stores the id while the client is connected.
const ID_BYTES_MAX: usize = 255;
/// Maximum size of `meta` in bytes. The session stores it while the client is connected. A larger value is ignored
/// rather than refused, because it isn't the client's fault.
const META_BYTES_MAX: usize = 4096;

/// The claims of a connect token.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConnectClaims {
    /// The user id; empty = anonymous.
    pub user: String,
    /// The lifetime of the connection.
    pub lifetime: Lifetime,
    /// Raw JSON that other clients see; empty = none.
    pub info: Bytes,
    /// Channels that the server subscribes the connection to.
    pub channels: Vec<(String, Grant)>,
    /// The claims that identify the token later.
    pub credentials: Credentials,
    /// Describes an invalid claim that was ignored.
    pub warning: Option<String>,
}

impl ConnectClaims {
    /// The number of bytes that a session stores for these claims.
    pub(crate) fn bytes(&self) -> usize {
        let meta = self.credentials.meta.as_ref().map_or(0, Bytes::len);
        let grants = self.channels.iter().map(|(name, grant)| name.len() + grant.bytes());
        self.info.len() + meta + grants.sum::<usize>()
    }

    /// Charges the claims' buffers to `memory` until they are dropped.
    pub(crate) fn tracked(self, memory: &MemoryBudget) -> Self {
        let channels = self.channels.into_iter().map(|(name, grant)| (name, grant.tracked(memory)));
        let meta = self.credentials.meta.map(|meta| memory.track_client_bytes(meta));
        Self {
            info: memory.track_client_bytes(self.info),
            channels: channels.collect(),
            credentials: Credentials { meta, ..self.credentials },
            ..self
        }
    }
}

/// The claims by which an operator can identify a token that a client has used.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Credentials {
    /// The token's own id (`jti`).
    pub id: Option<Box<str>>,
    /// The issue time (`iat`), in seconds since the Unix epoch.
    pub issued_at: Option<u64>,
    /// JSON about the connection that only the server API sees.
    pub meta: Option<Bytes>,
}

impl Credentials {
    /// Returns [`meta`](Self::meta) as a string.
    pub fn meta(&self) -> Option<&str> {
        self.meta.as_deref().and_then(|meta| std::str::from_utf8(meta).ok())
    }
}

/// The claims of a subscription token.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SubscriptionClaims {
    /// The user id; empty = anonymous.
    pub user: String,
    /// The only channel that the token is valid for.
    pub channel: String,
    /// The only connection that the token is valid for. Legacy applications set this.
    pub client: Option<String>,
    /// The permissions that the token grants in the channel.
    pub grant: Grant,
}

/// The permissions that a token grants a client in one channel, besides the subscription.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Grant {
    /// The lifetime of the subscription.
    pub lifetime: Lifetime,
    /// The user id that other clients see in this channel; `None` = the connected user.
    pub user: Option<Arc<str>>,
    /// JSON about the client that other clients see in this channel; empty = none.
    pub info: Bytes,
    /// JSON that replaces the connection's info in this channel; empty = none.
    pub conn_info: Bytes,
    /// JSON for the client in the subscribe reply; empty = none.
    pub data: Bytes,
    /// Whether the client is hidden from others in the channel, regardless of the channel's options.
    pub hidden: bool,
    /// Whether the client can recover from a position; `None` = use the channel's options.
    pub recovery: Option<bool>,
    /// Whether the client gets no join and leave events, unless it asks for them and may query the presence.
    pub mutes_join_leave: bool,
    /// The client gets only the publications whose tags match; `None` = all.
    pub filter: Option<Arc<Filter>>,
    /// The credentials of the subscription token, if the grant came from one.
    pub credentials: Option<Box<Credentials>>,
}

impl Grant {
    /// The number of bytes that a session stores for this grant.
    pub(crate) fn bytes(&self) -> usize {
        let filter = self.filter.as_deref().map_or(0, Filter::size_bytes);
        size_of::<Self>() + filter + self.info.len() + self.conn_info.len() + self.data.len()
    }

    /// Charges the grant's buffers to `memory` until they are dropped.
    pub(crate) fn tracked(self, memory: &MemoryBudget) -> Self {
        Self {
            info: memory.track_client_bytes(self.info),
            data: memory.track_client_bytes(self.data),
            ..self
        }
    }

    /// Boxes the grant; `None` if it grants only the subscription.
    pub(crate) fn into_non_default(self) -> Option<Box<Self>> {
        (self != Self::default()).then(|| Box::new(self))
    }
}

raw_fields! {
    /// Each claim is parsed separately, so that an error can name it.
    pub(super) struct RawClaims {
        sub exp nbf iat aud azp client_id iss jti expire_at info b64info meta channels subs channel client
        server_tags_filter
    }
}

/// The options of a subscription: per channel in `subs`, or at the top level of a subscription token.
#[derive(Deserialize)]
pub(super) struct SubscriptionOptions<'a> {
    #[serde(borrow)]
    info: Option<&'a RawValue>,
    #[serde(borrow)]
    b64info: Option<&'a RawValue>,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
    #[serde(borrow)]
    b64data: Option<&'a RawValue>,
    #[serde(borrow)]
    expire_at: Option<&'a RawValue>,
    #[serde(borrow)]
    server_tags_filter: Option<&'a RawValue>,
    r#override: Option<Overrides>,
}

/// Overrides of the channel's options. `force_positioning` is ignored: positions are always checked.
#[derive(Deserialize)]
struct Overrides {
    presence: Option<BoolValue>,
    join_leave: Option<BoolValue>,
    force_push_join_leave: Option<BoolValue>,
    force_recovery: Option<BoolValue>,
}

#[derive(Deserialize)]
struct BoolValue {
    #[serde(default)]
    value: bool,
}

impl RawClaims<'_> {
    /// Validates the claims that both kinds of token have: times, audience and issuer.
    pub(super) fn validate(
        &self,
        verifier: &TokenVerifier,
        source: KeySource,
        now: u64,
    ) -> Result<(), TokenError> {
        check_expiry(parse_time("exp", self.exp)?, now)?;
        for (claim, value) in [("nbf", self.nbf), ("iat", self.iat)] {
            let ahead = parse_time(claim, value)?.unwrap_or(0).saturating_sub(now);
            if ahead > LEEWAY_SECONDS && (claim == "nbf" || ahead <= AHEAD_SECONDS_MAX) {
                return Err(TokenError::NotYetValid { claim, seconds: ahead });
            }
        }

        self.check_audience(verifier.audience.as_ref(), source)?;
        match &verifier.issuer {
            Some(expected) if string_or_list(self.iss) != [expected.as_str()] => {
                Err(mismatch("issuer", expected))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the token is meant for this application. The signature of an identity provider doesn't prove that,
    /// so its token is refused if it names an application, and the node doesn't know its own (RFC 7519, 4.1.3).
    fn check_audience(
        &self,
        expected: Option<&String>,
        source: KeySource,
    ) -> Result<(), TokenError> {
        // Only providers name the OAuth client, and some of their access tokens have no `aud`.
        let oauth_client = self.azp.or(self.client_id);
        let is_from_provider = match source {
            KeySource::Secret => false,
            KeySource::PublicKey => oauth_client.is_some(),
            KeySource::Jwks => true,
        };
        let audience = if is_from_provider { self.aud.or(oauth_client) } else { self.aud };

        match (expected, audience) {
            (Some(expected), _) if !string_or_list(audience).contains(expected) => {
                Err(mismatch("audience", expected))
            }
            (None, Some(audience)) if is_from_provider => Err(TokenError::Claim(format!(
                "set token.audience to your application's id; the token is for {}",
                excerpt(audience.get())
            ))),
            _ => Ok(()),
        }
    }

    /// The claims of a connect token.
    pub(super) fn connect_claims(&self, now: u64) -> Result<ConnectClaims, TokenError> {
        refuse_connection_filter(self.server_tags_filter)?;
        Ok(ConnectClaims {
            user: self.user()?,
            lifetime: Lifetime::until(self.expires_at(now)?),
            info: parse_payload("info", self.info, self.b64info)?,
            channels: self.channels()?,
            credentials: Credentials {
                meta: self.meta.map(RawValue::get).filter(is_within_limit).map(copy_to_bytes),
                ..self.credentials()?
            },
            warning: meta_warning(self.meta),
        })
    }

    /// Whether the token has a `sub` claim, even an empty one.
    pub(super) fn has_user(&self) -> bool {
        self.sub.is_some()
    }

    /// The claims by which a token of either kind can be revoked.
    fn credentials(&self) -> Result<Credentials, TokenError> {
        Ok(Credentials {
            id: self.id()?,
            issued_at: parse_time("iat", self.iat)?,
            ..Credentials::default()
        })
    }

    /// The claims of a subscription token. `json` contains all claims.
    pub(super) fn subscription_claims(
        &self,
        channel: String,
        json: &str,
        now: u64,
    ) -> Result<SubscriptionClaims, TokenError> {
        let options: SubscriptionOptions<'_> = parse_part(json, "claims")?;
        let credentials = Some(Box::new(self.credentials()?));
        let lifetime = Lifetime::until(self.expires_at(now)?);
        let grant = Grant { lifetime, credentials, ..options.grant()? };
        let client = parse_claim("client", "a string", self.client)?;
        let client = client.filter(|client: &String| !client.is_empty());
        Ok(SubscriptionClaims { user: self.user()?, channel, client, grant })
    }

    /// The channel that the token is for. An empty one counts as none, as in Centrifugo.
    pub(super) fn parse_channel(&self) -> Result<Option<String>, TokenError> {
        let channel: Option<String> = parse_claim("channel", "a string", self.channel)?;
        Ok(channel.filter(|channel| !channel.is_empty()))
    }

    /// The user id, of any length: the session enforces the limit.
    fn user(&self) -> Result<String, TokenError> {
        Ok(parse_claim("sub", "a string", self.sub)?.unwrap_or_default())
    }

    /// The expiry of the connection or subscription. `expire_at` overrides `exp`; 0 = never.
    fn expires_at(&self, now: u64) -> Result<Option<u64>, TokenError> {
        let Some(at) = parse_time("expire_at", self.expire_at)? else {
            return parse_time("exp", self.exp);
        };
        let at = Some(at).filter(|at| *at > 0);
        check_expiry(at, now)?;
        Ok(at)
    }

    fn id(&self) -> Result<Option<Box<str>>, TokenError> {
        let Some(raw) = self.jti.map(RawValue::get) else { return Ok(None) };
        // The standard requires a string, but some issuers use a number.
        let id: String = serde_json::from_str(raw).unwrap_or_else(|_| raw.to_owned());
        if id.len() > ID_BYTES_MAX {
            let reason = format!("jti has {} bytes; at most {ID_BYTES_MAX} are allowed", id.len());
            return Err(TokenError::Claim(reason));
        }
        Ok(Some(id.into()))
    }

    /// The channels of `subs`, or of `channels` if there are none, as in Centrifugo.
    fn channels(&self) -> Result<Vec<(String, Grant)>, TokenError> {
        let with_options = parse_subs(self.subs)?;
        if with_options.is_empty() { parse_channels(self.channels) } else { Ok(with_options) }
    }
}

/// Parses the channels of `subs`, with their options.
pub(super) fn parse_subs(subs: Option<&RawValue>) -> Result<Vec<(String, Grant)>, TokenError> {
    let Some(subs) = subs.map(RawValue::get) else { return Ok(Vec::new()) };
    let subs: BTreeMap<String, SubscriptionOptions<'_>> =
        serde_json::from_str(subs).map_err(|error| {
            TokenError::Claim(format!("subs must be an object of options by channel: {error}"))
        })?;
    let all = subs.into_iter();
    all.map(|(channel, options)| Ok((channel, options.grant()?))).collect()
}

/// Parses the `channels` claim, which has no options.
pub(super) fn parse_channels(
    channels: Option<&RawValue>,
) -> Result<Vec<(String, Grant)>, TokenError> {
    let names: Option<Vec<String>> = parse_claim("channels", "a list of strings", channels)?;
    let names = names.unwrap_or_default().into_iter();
    Ok(names.map(|name| (name, Grant::default())).collect())
}

impl SubscriptionOptions<'_> {
    pub(super) fn grant(&self) -> Result<Grant, TokenError> {
        let overrides = self.r#override.as_ref();
        let is_disabled = |option: fn(&Overrides) -> &Option<BoolValue>| {
            overrides.and_then(|all| option(all).as_ref()).is_some_and(|option| !option.value)
        };
        Ok(Grant {
            conn_info: Bytes::new(),
            lifetime: Lifetime::until(
                parse_time("expire_at", self.expire_at)?.filter(|at| *at > 0),
            ),
            user: None,
            info: parse_payload("info", self.info, self.b64info)?,
            data: parse_payload("data", self.data, self.b64data)?,
            hidden: is_disabled(|all| &all.presence) || is_disabled(|all| &all.join_leave),
            recovery: overrides.and_then(|all| Some(all.force_recovery.as_ref()?.value)),
            mutes_join_leave: is_disabled(|all| &all.force_push_join_leave),
            filter: parse_filter(self.server_tags_filter)?,
            credentials: None,
        })
    }
}

/// Parses `server_tags_filter`. Only an absent or empty value restricts nothing: a misspelled filter is an error.
pub(super) fn parse_filter(value: Option<&RawValue>) -> Result<Option<Arc<Filter>>, TokenError> {
    const NAME: &str = "server_tags_filter";
    let value = value.filter(|value| !matches!(value.get(), "{}" | "[]"));
    let Some(node) = parse_claim::<FilterNode>(NAME, "a filter whose operands are strings", value)?
    else {
        return Ok(None);
    };
    let invalid = |error: FilterError| TokenError::Claim(error.to_string().replacen("tf", NAME, 1));
    Ok(Some(Arc::new(Filter::try_from(node).map_err(invalid)?)))
}

/// Refuses a filter for a whole connection, which would otherwise restrict nothing.
pub(super) fn refuse_connection_filter(value: Option<&RawValue>) -> Result<(), TokenError> {
    let reason = "server_tags_filter applies to one subscription: move it into `subs`";
    parse_filter(value)?.map_or(Ok(()), |_| Err(TokenError::Claim(reason.to_owned())))
}

pub(super) fn is_within_limit(meta: &&str) -> bool {
    meta.len() <= META_BYTES_MAX
}

/// The warning for a `meta` value that is too large to store.
pub(super) fn meta_warning(meta: Option<&RawValue>) -> Option<String> {
    let bytes = meta.map(RawValue::get).filter(|meta| !is_within_limit(meta))?.len();
    Some(format!("`meta` has {bytes} bytes and is ignored; at most {META_BYTES_MAX} are allowed"))
}

pub(super) fn copy_to_bytes(meta: &str) -> Bytes {
    Bytes::copy_from_slice(meta.as_bytes())
}

/// Checks an expiry time, with leeway for clock skew.
fn check_expiry(expires_at: Option<u64>, now: u64) -> Result<(), TokenError> {
    match expires_at.and_then(|expires_at| now.checked_sub(expires_at)) {
        Some(ago) if ago >= LEEWAY_SECONDS => Err(TokenError::Expired(ago)),
        _ => Ok(()),
    }
}

/// Parses a claim that is a string or a list of strings.
fn string_or_list(value: Option<&RawValue>) -> Vec<String> {
    let Some(value) = value.map(RawValue::get) else { return Vec::new() };
    let one = serde_json::from_str(value).map(|one: String| vec![one]);
    one.or_else(|_| serde_json::from_str(value)).unwrap_or_default()
}

/// The error for a claim that differs from the setting `token.NAME`.
fn mismatch(name: &str, expected: &str) -> TokenError {
    TokenError::Claim(format!("{name} isn't {expected:?}, which token.{name} requires"))
}
