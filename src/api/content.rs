//! The content of a publication: checked once, and shared by all channels that get it.
use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::value::RawValue;

use super::channels::{KeyedMessage, PublicationKeys};
use super::error::ApiError;
use super::methods::*;
use super::params::Params;
use crate::protocol::message::{Message, TAG_BYTES_MAX};
use crate::protocol::payload::{self, Payload, PayloadError};
use crate::protocol::time::WallClock;
use crate::protocol::version::version_key;

/// Maximum number of tags: they travel with every copy of a publication.
const TAGS_MAX: usize = 32;
/// Longest idempotency key and epoch of versions in bytes: several times as long as a UUID with a prefix.
const KEY_BYTES_MAX: usize = 255;

/// The parameters of `publish` and `broadcast` that don't name channels.
pub(super) const CONTENT: &[FieldSpec] = &[
    optional("data", Json, "What subscribers get. Needed unless `b64data` is there."),
    optional("b64data", Base64, "The same as any bytes, in base64."),
    optional("tags", Map(&Text), "Texts beside the data, by which clients can filter."),
    optional("skip_history", Bool, "Whether the publication isn't kept."),
    optional(
        "delta",
        Bool,
        "Clients that ask for it get only what changed. So they do without it, too.",
    ),
    optional("idempotency_key", KEY, "A second publication with this key isn't published again."),
    optional(
        "version",
        Unsigned,
        "It isn't published if the channel has had this version or a later one.",
    ),
    optional("version_epoch", KEY, "Versions of different epochs aren't compared."),
];
const KEY: FieldKind = BoundedText(KEY_BYTES_MAX);

/// The same, as a caller gave them.
#[derive(Default)]
pub(super) struct PublishFields<'a> {
    data: Option<&'a RawValue>,
    b64data: Option<String>,
    tags: BTreeMap<String, String>,
    pub(super) skip_history: bool,
    idempotency_key: Option<String>,
    /// The number of the state that it shows; 0 = it has none.
    version: u64,
    /// Versions are only compared with others of the same epoch.
    version_epoch: String,
}

impl<'a> PublishFields<'a> {
    /// Only data.
    pub(super) fn from_data(data: &'a RawValue) -> Self {
        Self { data: Some(data), ..Self::default() }
    }

    pub(super) fn parse(mut fields: Params<'a>) -> Result<Self, ApiError> {
        // It asks for what is done anyway, if the channel's options allow it.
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

    /// The message and its keys, if they are within the limits. `max_bytes`: bytes of its data.
    pub(super) fn into_message(
        self,
        max_bytes: usize,
        wall_clock: WallClock,
    ) -> Result<KeyedMessage, ApiError> {
        let keys = publication_keys(self.idempotency_key, self.version, &self.version_epoch)?;
        let data = match (self.b64data, self.data) {
            (Some(text), _) => from_base64("b64data", &text, max_bytes)?,
            (None, Some(data)) => {
                check_length(data.get().len(), max_bytes)?;
                client_payload("data", data)?
            }
            (None, None) => return Err(ApiError::BadRequest("`data` is missing".to_owned())),
        };
        let tag_bytes: usize = self.tags.iter().map(|(key, value)| key.len() + value.len()).sum();
        if self.tags.len() > TAGS_MAX || tag_bytes > TAG_BYTES_MAX {
            return Err(ApiError::LimitExceeded(format!(
                "at most {TAGS_MAX} tags of together {TAG_BYTES_MAX} bytes are allowed"
            )));
        }
        // Clients only display this time.
        let time_ms = u64::try_from(wall_clock().as_millis()).unwrap_or(u64::MAX);
        let message = Message { data, info: None, tags: self.tags, time_ms };
        Ok((Arc::new(message), keys))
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

/// Reads a payload in base64, which holds any bytes. Their number is what counts against the limit.
pub(super) fn from_base64(field: &str, text: &str, max_bytes: usize) -> Result<Bytes, ApiError> {
    let bytes = STANDARD
        .decode(text)
        .map_err(|_| ApiError::BadRequest(format!("`{field}` is not base64")))?;
    check_length(bytes.len(), max_bytes)?;
    Payload::Bytes(&bytes).to_internal().map_err(|error| invalid_payload(field, error))
}

fn check_length(bytes: usize, max_bytes: usize) -> Result<(), ApiError> {
    if bytes <= max_bytes {
        return Ok(());
    }
    Err(ApiError::LimitExceeded(format!(
        "`data` has {bytes} bytes; at most {max_bytes} are allowed"
    )))
}

/// The JSON of a field in the form that clients get; an error if some client couldn't read it. Line
/// breaks end a client's frame, so they become spaces; in JSON text they are only white space.
pub(super) fn client_payload(field: &str, json: &RawValue) -> Result<Bytes, ApiError> {
    let text = json.get();
    payload::check(text).map_err(|error| invalid_payload(field, error))?;
    Ok(if text.contains(['\n', '\r']) {
        Bytes::from(text.replace(['\n', '\r'], " "))
    } else {
        Bytes::copy_from_slice(text.as_bytes())
    })
}

fn invalid_payload(field: &str, error: PayloadError) -> ApiError {
    ApiError::BadRequest(format!("`{field}`: {error}"))
}
