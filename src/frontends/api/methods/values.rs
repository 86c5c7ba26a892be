//! Server API methods that read and write values. They use database 0, the default of Redis clients.
use std::cell::Cell;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::task_local;

use super::{ApiMethod, run};
use crate::auth::authorize;
use crate::error::ApiError;
use crate::params::{Params, missing_field};
use crate::schema::*;
use crate::state::ApiValues;
use orbweb_client::store::StoreError;
use orbweb_config::ApiKey;
use orbweb_config::ApiRight::{Manage, Read};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::value::{
    Condition, KeySpace, StepStatus, StoredValue, Transaction, Ttl, VALUE_BYTES_MAX,
    VALUE_KEY_BYTES_MAX, ValueEdit, ValueKey, ValueStep,
};

/// Maximum total size of the values that one multi-command request may read.
pub const VALUES_READ_BYTES_MAX: usize = 3 * VALUE_BYTES_MAX;
task_local! {
    /// The bytes of values that the current request has read so far.
    static READ_BYTES: Cell<usize>;
}

pub(super) const METHODS: &[ApiMethod] = &[
    ApiMethod {
        name: "value_get",
        right: Read,
        summary: "Reads a value.",
        params: &[KEY_PARAM],
        result: GET_RESULT,
        run: run!(values.get),
    },
    ApiMethod {
        name: "value_info",
        right: Read,
        summary: "Returns the type, size and TTL of a key's value in each database of the Redis port.",
        params: &[KEY_PARAM],
        result: INFO_RESULT,
        run: run!(values.info),
    },
    ApiMethod {
        name: "value_set",
        right: Manage,
        summary: "Sets a value.",
        params: &[KEY_PARAM, NEW_VALUE, IF_VALUE],
        result: WRITE_RESULT,
        run: run!(values.set),
    },
    ApiMethod {
        name: "value_delete",
        right: Manage,
        summary: "Removes a value.",
        params: &[KEY_PARAM, IF_VALUE],
        result: WRITE_RESULT,
        run: run!(values.delete),
    },
    ApiMethod {
        name: "value_add",
        right: Manage,
        summary: "Adds to an integer value. A missing value counts as 0. Also needs the right `read`.",
        params: &[KEY_PARAM, INCREMENT],
        result: ADD_RESULT,
        run: run!(values.add),
    },
];
const KEY_PARAM: &[FieldSpec] =
    &[required("key", BoundedText(VALUE_KEY_BYTES_MAX), "The key of the value.")];
const NEW_VALUE: &[FieldSpec] = &[
    optional("value", Text, "The value. Required unless `b64value` is set."),
    optional("b64value", Base64, "A binary value, in base64."),
    optional(
        "ttl_ms",
        Unsigned,
        "The TTL in milliseconds, at least 1. By default the value never expires.",
    ),
    optional("if_absent", Bool, "Only if the key has no value."),
];
const IF_VALUE: &[FieldSpec] = &[
    optional("if_value", Text, "Only if the key has this value. Also needs the right `read`."),
    optional("if_b64value", Base64, "`if_value` for a binary value, in base64."),
];
const INCREMENT: &[FieldSpec] = &[
    required("by", Integer, "The number to add. It may be negative."),
    optional(
        "ttl_ms",
        Unsigned,
        "The TTL in milliseconds. It applies only if this call creates the value.",
    ),
];

object! {
    /// Result of `value_get`.
    GetResult, GET_RESULT:
    found: bool = required(Bool, "Whether the key has a value.");
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String> = optional(Text, "The value, if it is UTF-8.");
    #[serde(skip_serializing_if = "Option::is_none")]
    b64value: Option<String> = optional(Base64, "The value in base64, if it isn't UTF-8.");
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64> = optional(Unsigned, "The remaining TTL in milliseconds, if the value has one.");
}

object! {
    /// The value of a key in one database.
    ValueInfo, VALUE_INFO:
    database: u8 = required(Unsigned, "The number of the database.");
    kind: String = required(Text, "`string`, `hash`, `set`, `list`, `zset` or `stream`.");
    length: u64 = required(Unsigned, "The bytes of a string, or the number of members.");
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64> = optional(Unsigned, "The remaining TTL in milliseconds, if the value has one.");
}

object! {
    /// Result of `value_info`.
    InfoResult, INFO_RESULT:
    values: Vec<ValueInfo> = required(List(&Object(VALUE_INFO), KeySpace::DATABASES as usize), "One entry for each database that has the key.");
}

object! {
    /// Result of `value_set` and `value_delete`.
    WriteResult, WRITE_RESULT:
    done: bool = required(Bool, "False if the condition didn't hold, or if there was no value to remove.");
}

object! {
    /// Result of `value_add`.
    AddResult, ADD_RESULT:
    number: i64 = required(Integer, "The value after the addition.");
}

/// Runs the commands of one request, which share [`VALUES_READ_BYTES_MAX`].
pub(crate) async fn with_read_budget<F: Future>(commands: F) -> F::Output {
    READ_BYTES.scope(Cell::new(0), commands).await
}

/// Fails if a write would reveal a value to a key that may not read: through its result, or through its condition.
pub(crate) fn authorize_reading(key: &ApiKey, method: &str, body: &[u8]) -> Result<(), ApiError> {
    let has_condition =
        || Ok::<_, ApiError>(parse_condition(&mut Params::parse(body)?)? != Condition::Always);
    match method {
        _ if key.rights.contains(&Read) => Ok(()),
        "value_add" => authorize(key, method, Read),
        "value_set" | "value_delete" if has_condition()? => authorize(key, "if_value", Read),
        _ => Ok(()),
    }
}

impl ApiValues {
    async fn get(&self, mut fields: Params<'_>) -> Result<GetResult, ApiError> {
        let key = self.parse_key(&mut fields).await?;
        fields.reject_unknown()?;
        let Some(StoredValue { bytes, ttl_ms, collection }) = self.0.read(key).await?.value else {
            return Ok(GetResult { found: false, value: None, b64value: None, ttl_ms: None });
        };
        if let Some(collection) = collection {
            let kind = collection.kind().name();
            return Err(ApiError::BadRequest(format!(
                "the value is a {kind}; read it through the Redis port"
            )));
        }
        charge_read_budget(bytes.len())?;
        let value = str::from_utf8(&bytes).ok().map(str::to_owned);
        let b64value = value.is_none().then(|| STANDARD.encode(&bytes));
        Ok(GetResult { found: true, value, b64value, ttl_ms })
    }

    async fn info(&self, mut fields: Params<'_>) -> Result<InfoResult, ApiError> {
        let name: String = fields.required("key")?;
        fields.reject_unknown()?;
        let (counts, mut values) = (self.0.key_counts().await, Vec::new());
        let has_keys =
            |it: &u8| counts.as_ref().is_none_or(|all| all.contains_key(&KeySpace::Database(*it)));
        for database in (0..KeySpace::DATABASES).filter(has_keys) {
            let key = self
                .0
                .layout()
                .await?
                .current
                .key(database, name.as_bytes())
                .map_err(StoreError::from)?;
            let state = self.0.read_after(None, key, false).await?.without_bytes();
            values.extend(state.value.map(|value| {
                ValueInfo {
                    database,
                    kind: value.type_name().into(),
                    // The head of a stream is no entry.
                    length: state
                        .omitted_bytes
                        .unwrap_or(0)
                        .saturating_sub((value.type_name() == "stream").into())
                        .into(),
                    ttl_ms: value.ttl_ms,
                }
            }));
        }
        Ok(InfoResult { values })
    }

    async fn parse_key(&self, fields: &mut Params<'_>) -> Result<ValueKey, ApiError> {
        let name: String = fields.required("key")?;
        Ok(self.0.layout().await?.current.key(0, name.as_bytes()).map_err(StoreError::from)?)
    }

    async fn set(&self, mut fields: Params<'_>) -> Result<WriteResult, ApiError> {
        let (key, ttl) = (self.parse_key(&mut fields).await?, parse_ttl(&mut fields)?);
        let value = parse_bytes(&mut fields, "value", "b64value")?;
        let if_absent = fields.optional("if_absent")?.unwrap_or_default();
        let condition = match parse_condition(&mut fields)? {
            Condition::Always if if_absent => Condition::Absent,
            _ if if_absent => return Err(mutually_exclusive("if_absent", "if_value")),
            condition => condition,
        };
        fields.reject_unknown()?;
        check_no_read_was_refused()?;
        let edit = ValueEdit::Set(value.ok_or_else(|| missing_field("value"))?, ttl);
        let outcome = self.0.run_step(ValueStep::new(key, edit).only_if(condition)).await?;
        Ok(WriteResult { done: outcome.is_done() })
    }

    async fn delete(&self, mut fields: Params<'_>) -> Result<WriteResult, ApiError> {
        let (key, condition) = (self.parse_key(&mut fields).await?, parse_condition(&mut fields)?);
        fields.reject_unknown()?;
        check_no_read_was_refused()?;
        let outcome =
            self.0.run_step(ValueStep::new(key, ValueEdit::Delete).only_if(condition)).await?;
        Ok(WriteResult { done: outcome.is_done() })
    }

    async fn add(&self, mut fields: Params<'_>) -> Result<AddResult, ApiError> {
        let (key, by) = (self.parse_key(&mut fields).await?, fields.required("by")?);
        let zero = ValueEdit::Set(Bytes::from_static(b"0"), parse_ttl(&mut fields)?);
        fields.reject_unknown()?;
        let create = ValueStep::new(key.clone(), zero).only_if(Condition::Absent);
        let mut transaction = Transaction::from(create);
        transaction.steps.push(ValueStep::new(key, ValueEdit::Add(by)));
        let added = self.0.run(transaction).await?.and_then(|mut outcomes| outcomes.pop());
        match added.ok_or(ApiError::Timeout)?.status {
            StepStatus::Done(number) => Ok(AddResult { number }),
            StepStatus::Overflow => {
                Err(ApiError::LimitExceeded("the sum overflows a 64-bit integer".to_owned()))
            }
            _ => Err(ApiError::BadRequest("the value is not a 64-bit integer".to_owned())),
        }
    }
}

fn charge_read_budget(bytes: usize) -> Result<(), ApiError> {
    let used = READ_BYTES.try_with(|used| used.replace(used.get() + bytes)).unwrap_or(0);
    if used + bytes <= VALUES_READ_BYTES_MAX {
        return Ok(());
    }
    Err(ApiError::LimitExceeded(format!(
        "one request may read {VALUES_READ_BYTES_MAX} bytes of values: read this value in a separate request"
    )))
}

/// A TTL of 0 is refused, so that a lock whose TTL was rounded down to 0 isn't held forever.
/// A later command of a batch must not remove a value that its caller hasn't got.
fn check_no_read_was_refused() -> Result<(), ApiError> {
    if READ_BYTES.try_with(Cell::get).unwrap_or(0) <= VALUES_READ_BYTES_MAX {
        return Ok(());
    }
    Err(ApiError::LimitExceeded(
        "not run, because the request has read too many values: send it in a separate request"
            .to_owned(),
    ))
}

fn parse_ttl(fields: &mut Params<'_>) -> Result<Ttl, ApiError> {
    match fields.nullable("ttl_ms")? {
        None => Ok(Ttl::Infinite),
        Some(0) => Err(ApiError::BadRequest(
            "`ttl_ms` must be at least 1; omit it for a value that never expires".to_owned(),
        )),
        Some(ms) => Ok(Ttl::Ms(ms)),
    }
}

fn parse_condition(fields: &mut Params<'_>) -> Result<Condition, ApiError> {
    Ok(parse_bytes(fields, "if_value", "if_b64value")?.map_or(Condition::Always, Condition::Equals))
}

/// Parses bytes that are given in one of two fields: as a string or in base64. They may be empty.
fn parse_bytes(
    fields: &mut Params<'_>,
    text: &str,
    base64: &str,
) -> Result<Option<Bytes>, ApiError> {
    match (fields.nullable::<String>(text)?, fields.nullable::<String>(base64)?) {
        (Some(_), Some(_)) => Err(mutually_exclusive(text, base64)),
        (None, Some(encoded)) => match STANDARD.decode(encoded) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(_) => Err(ApiError::BadRequest(format!("`{base64}` is not base64"))),
        },
        (text, None) => Ok(text.map(Bytes::from)),
    }
}

fn mutually_exclusive(one: &str, other: &str) -> ApiError {
    ApiError::BadRequest(format!("give `{one}` or `{other}`, not both"))
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Limit(_) | StoreError::TooLarge | StoreError::TooManyMembers(_) => {
                Self::LimitExceeded(error.to_string())
            }
            StoreError::Busy => Self::Busy,
            StoreError::NoMemory => Self::Refused(ErrorCode::NoMemory),
            StoreError::NoDisk => Self::Refused(ErrorCode::NoDisk),
            StoreError::NoReplica => Self::Refused(ErrorCode::NoReplica),
            StoreError::NotServing
            | StoreError::LayoutChanged
            | StoreError::Converting
            | StoreError::ReadTimeout => Self::Unreachable(error.to_string()),
            StoreError::OutcomeUnknown => Self::Timeout,
        }
    }
}
