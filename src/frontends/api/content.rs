//! The content of a publication. It is validated once and shared by all target channels.
use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::value::RawValue;

use super::error::ApiError;
use super::params::Params;
use super::schema::*;
use orbweb_protocol::message::{Message, TAG_BYTES_MAX};
use orbweb_protocol::payload::{self, Payload, PayloadError};
use orbweb_protocol::time::WallClock;
use orbweb_protocol::version::version_key;

/// Maximum number of tags. They are sent with every copy of a publication.
const TAGS_MAX: usize = 32;
/// Maximum size of an idempotency key or a version epoch in bytes: several times a UUID with a prefix.
const KEY_BYTES_MAX: usize = 255;

/// The parameters of `publish` and `broadcast`, except for the channel names.
pub(super) const CONTENT: &[FieldSpec] = &[
    optional("data", Json, "The payload for subscribers. Required unless `b64data` is set."),
    optional("b64data", Base64, "A binary payload, in base64."),
    optional("tags", Map(&Text), "String tags that clients can filter on."),
    optional("skip_history", Bool, "Whether to leave the publication out of the history."),
    optional("delta", Bool, "Ignored: clients that request delta compression get it regardless."),
    optional("idempotency_key", KEY, "A repeated publication with the same key is skipped."),
    optional(
        "version",
        Unsigned,
        "The publication is skipped if the channel has seen this version or a later one.",
    ),
    optional("version_epoch", KEY, "Versions of different epochs aren't compared."),
];
pub(super) const KEY: FieldKind = BoundedText(KEY_BYTES_MAX);

/// A message that is within all limits, and how it is stored and deduplicated.
#[derive(Debug, Clone)]
pub struct MessageWithKeys {
    pub(super) message: Arc<Message>,
    pub(super) keys: PublicationKeys,
    pub(super) skip_history: bool,
}

impl MessageWithKeys {
    /// Checks the tags, and creates a message without keys.
    pub(super) fn new(
        data: Bytes,
        tags: BTreeMap<String, String>,
        wall_clock: WallClock,
    ) -> Result<Self, ApiError> {
        let tag_bytes: usize = tags.iter().map(|(key, value)| key.len() + value.len()).sum();
        if tags.len() > TAGS_MAX || tag_bytes > TAG_BYTES_MAX {
            return Err(ApiError::LimitExceeded(format!(
                "at most {TAGS_MAX} tags with a total of {TAG_BYTES_MAX} bytes are allowed"
            )));
        }

        // Clients only display this time.
        let time_ms = u64::try_from(wall_clock().as_millis()).unwrap_or(u64::MAX);
        let message = Arc::new(Message { data, info: None, tags, time_ms });
        Ok(Self { message, keys: PublicationKeys::default(), skip_history: false })
    }
}

/// The keys by which the channel's owner detects a duplicate or outdated message.
#[derive(Debug, Clone, Default)]
pub(super) struct PublicationKeys {
    /// The caller's idempotency key.
    pub(super) idempotency: Option<Arc<str>>,
    /// The key derived from the message's version. It applies only if the message is stored in a history.
    pub(super) version: Option<Arc<str>>,
}

/// The content parameters as given by the caller.
#[derive(Default)]
pub(super) struct PublishFields<'a> {
    data: Option<&'a RawValue>,
    b64data: Option<String>,
    tags: BTreeMap<String, String>,
    skip_history: bool,
    idempotency_key: Option<String>,
    /// The version of the state that the publication carries, or 0 for none.
    version: u64,
    /// Versions are compared only within one epoch.
    version_epoch: String,
}

impl<'a> PublishFields<'a> {
    /// Creates content that has only a payload and its idempotency key.
    pub(super) fn from_data(data: &'a RawValue, idempotency_key: Option<String>) -> Self {
        Self { data: Some(data), idempotency_key, ..Self::default() }
    }

    pub(super) fn parse(mut fields: Params<'a>) -> Result<Self, ApiError> {
        // Ignored: delta compression is used whenever the channel's options allow it.
        let _delta: Option<bool> = fields.optional("delta")?;
        Ok(Self {
            data: fields.payload("data"),
            b64data: fields.optional("b64data")?,
            tags: fields.optional("tags")?.unwrap_or_default(),
            skip_history: fields.optional("skip_history")?.unwrap_or_default(),
            idempotency_key: fields.optional("idempotency_key")?,
            version: fields.optional("version")?.unwrap_or_default(),
            version_epoch: fields.optional("version_epoch")?.unwrap_or_default(),
        })
    }

    /// Checks the limits and builds the message and its keys. `max_bytes` is the maximum payload size.
    pub(super) fn into_message(
        self,
        max_bytes: usize,
        wall_clock: WallClock,
    ) -> Result<MessageWithKeys, ApiError> {
        let keys = publication_keys(self.idempotency_key, self.version, &self.version_epoch)?;
        let data = match (self.b64data, self.data) {
            (Some(text), _) => from_base64("b64data", &text, max_bytes)?,
            (None, Some(data)) => {
                check_length(data.get().len(), max_bytes)?;
                client_payload("data", data)?
            }
            (None, None) => return Err(ApiError::BadRequest("`data` is missing".to_owned())),
        };
        let content = MessageWithKeys::new(data, self.tags, wall_clock)?;
        Ok(MessageWithKeys { keys, skip_history: self.skip_history, ..content })
    }
}

fn publication_keys(
    idempotency_key: Option<String>,
    version: u64,
    version_epoch: &str,
) -> Result<PublicationKeys, ApiError> {
    let key = idempotency_key.as_deref().unwrap_or_default();
    for (field, text) in [("idempotency_key", key), ("version_epoch", version_epoch)] {
        let length = text.len();
        if length > KEY_BYTES_MAX {
            return Err(ApiError::LimitExceeded(format!(
                "`{field}` has {length} bytes; at most {KEY_BYTES_MAX} are allowed"
            )));
        }
        if text.contains('\0') {
            return Err(ApiError::BadRequest(format!("`{field}` has a NUL character")));
        }
    }
    let version = (version > 0).then(|| version_key(version_epoch, version));
    Ok(PublicationKeys { idempotency: idempotency_key.map(Arc::from), version })
}

/// Decodes a binary payload from base64. The limit applies to the decoded size.
pub(super) fn from_base64(field: &str, text: &str, max_bytes: usize) -> Result<Bytes, ApiError> {
    let bytes = STANDARD
        .decode(text)
        .map_err(|_| ApiError::BadRequest(format!("`{field}` is not base64")))?;
    check_length(bytes.len(), max_bytes)?;
    Payload::Bytes(&bytes).to_internal().map_err(|error| invalid_payload(field, error))
}

pub(super) fn check_length(bytes: usize, max_bytes: usize) -> Result<(), ApiError> {
    if bytes <= max_bytes {
        return Ok(());
    }
    Err(ApiError::LimitExceeded(format!(
        "`data` has {bytes} bytes; at most {max_bytes} are allowed"
    )))
}

/// Converts a JSON field into a payload for clients. Fails if some client couldn't parse it. Line breaks delimit
/// messages in the client protocol, so they are replaced by spaces; in JSON they are only whitespace.
pub(super) fn client_payload(field: &str, json: &RawValue) -> Result<Bytes, ApiError> {
    let text = json.get();
    payload::check(text).map_err(|error| invalid_payload(field, error))?;
    Ok(on_one_line(text))
}

/// Copies JSON, with spaces in place of its line breaks.
pub(super) fn on_one_line(json: &str) -> Bytes {
    let mut line = Vec::with_capacity(json.len());
    payload::write_on_one_line(&mut line, json.as_bytes());
    line.into()
}

fn invalid_payload(field: &str, error: PayloadError) -> ApiError {
    ApiError::BadRequest(format!("`{field}`: {error}"))
}
