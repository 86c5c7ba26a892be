//! The methods of the server API that read and change values. They use database 0, as clients of Redis do by default.
use std::cell::Cell;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::task_local;

use super::error::ApiError;
use super::fields::{Params, missing};
use super::methods::*;
use crate::protocol::codes::ErrorCode;
use crate::protocol::value::{
    Condition, KeySpace, Lifespan, StepEnd, StoredValue, Transaction, VALUE_BYTES_MAX,
    VALUE_KEY_BYTES_MAX, ValueEdit, ValueKey, ValueStep,
};
use crate::store::{Store, StoreError};

/// Bytes of all values that one request with several commands reads.
pub const VALUES_TOLD_BYTES_MAX: usize = 3 * VALUE_BYTES_MAX;
task_local! {
    /// Bytes of the values that the commands of a request have read so far.
    static TOLD_BYTES: Cell<usize>;
}

pub(super) const METHODS: &[ApiMethod] = &[
    ApiMethod {
        name: "value_get",
        right: Read,
        does: "Reads a value.",
        takes: &[OF_KEY],
        gives: FOUND,
        run: run!(values.get),
    },
    ApiMethod {
        name: "value_set",
        right: Manage,
        does: "Sets a value.",
        takes: &[OF_KEY, NEW_VALUE, IF_VALUE],
        gives: CHANGED,
        run: run!(values.set),
    },
    ApiMethod {
        name: "value_delete",
        right: Manage,
        does: "Removes a value.",
        takes: &[OF_KEY, IF_VALUE],
        gives: CHANGED,
        run: run!(values.delete),
    },
    ApiMethod {
        name: "value_add",
        right: Manage,
        does: "Adds to a value that is a whole number. No value counts as 0.",
        takes: &[OF_KEY, SUMMAND],
        gives: SUM,
        run: run!(values.add),
    },
];
const OF_KEY: &[FieldSpec] = &[need("key", Short(VALUE_KEY_BYTES_MAX), "The key of the value.")];
const NEW_VALUE: &[FieldSpec] = &[
    may("value", Text, "The value. Needed unless `b64value` is there."),
    may("b64value", Base64, "The same as any bytes, in base64."),
    may("ttl_ms", Count, "Milliseconds until the value ends, from 1. Without it, it has no end."),
    may("if_absent", Flag, "Only if the key has no value."),
];
const IF_VALUE: &[FieldSpec] = &[
    may("if_value", Text, "Only if the key has this value."),
    may("if_b64value", Base64, "The same as any bytes, in base64."),
];
const SUMMAND: &[FieldSpec] = &[
    need("by", Whole, "The number to add. It may be negative."),
    may("ttl_ms", Count, "Milliseconds until the value ends, if this call makes it."),
];

object! {
    /// Result of `value_get`.
    FoundValue, FOUND:
    found: bool = need(Flag, "Whether the key has a value.");
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String> = may(Text, "The value, if it is UTF-8.");
    #[serde(skip_serializing_if = "Option::is_none")]
    b64value: Option<String> = may(Base64, "The value in base64, if it isn't UTF-8.");
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64> = may(Count, "Milliseconds until the value ends, if it has an end.");
}

object! {
    /// Result of `value_set` and `value_delete`.
    ChangedValue, CHANGED:
    done: bool = need(Flag, "False if the condition didn't hold, or if there was no value to remove.");
}

object! {
    /// Result of `value_add`.
    AddedValue, SUM:
    number: i64 = need(Whole, "The value after the addition.");
}

/// Runs the commands of one request, which share [`VALUES_TOLD_BYTES_MAX`].
pub(super) async fn as_one_request<F: Future>(commands: F) -> F::Output {
    TOLD_BYTES.scope(Cell::new(0), commands).await
}

/// The values of the cluster, as the server API asks for them.
#[derive(Clone)]
pub(super) struct ApiValues(pub(super) Store);

impl ApiValues {
    async fn get(&self, mut fields: Params<'_>) -> Result<FoundValue, ApiError> {
        let key = key(&mut fields)?;
        fields.no_others()?;
        let Some(StoredValue { bytes, ttl_ms }) = self.0.read(key).await?.value else {
            return Ok(FoundValue { found: false, value: None, b64value: None, ttl_ms: None });
        };
        count_told(bytes.len())?;
        let value = str::from_utf8(&bytes).ok().map(str::to_owned);
        let b64value = value.is_none().then(|| STANDARD.encode(&bytes));
        Ok(FoundValue { found: true, value, b64value, ttl_ms })
    }

    async fn set(&self, mut fields: Params<'_>) -> Result<ChangedValue, ApiError> {
        let (key, lifespan) = (key(&mut fields)?, lifespan(&mut fields)?);
        let value = bytes(&mut fields, "value", "b64value")?;
        let if_absent = fields.optional("if_absent")?.unwrap_or_default();
        let when = match condition(&mut fields)? {
            Condition::Always if if_absent => Condition::Absent,
            _ if if_absent => return Err(exclusive("if_absent", "if_value")),
            when => when,
        };
        fields.no_others()?;
        let edit = ValueEdit::Set(value.ok_or_else(|| missing("value"))?, lifespan);
        let outcome = self.0.step(ValueStep::new(key, edit).only_if(when)).await?;
        Ok(ChangedValue { done: outcome.is_done() })
    }

    async fn delete(&self, mut fields: Params<'_>) -> Result<ChangedValue, ApiError> {
        let (key, when) = (key(&mut fields)?, condition(&mut fields)?);
        fields.no_others()?;
        let outcome = self.0.step(ValueStep::new(key, ValueEdit::Delete).only_if(when)).await?;
        Ok(ChangedValue { done: outcome.is_done() })
    }

    async fn add(&self, mut fields: Params<'_>) -> Result<AddedValue, ApiError> {
        let (key, by) = (key(&mut fields)?, fields.required("by")?);
        let zero = ValueEdit::Set(Bytes::from_static(b"0"), lifespan(&mut fields)?);
        fields.no_others()?;
        let make = ValueStep::new(key.clone(), zero).only_if(Condition::Absent);
        let mut transaction = Transaction::from(make);
        transaction.steps.push(ValueStep::new(key, ValueEdit::Add(by)));
        let added = self.0.run(transaction).await?.and_then(|mut outcomes| outcomes.pop());
        match added.ok_or(ApiError::NoAnswer)?.end {
            StepEnd::Done(number) => Ok(AddedValue { number }),
            StepEnd::Overflow => {
                Err(ApiError::LimitExceeded("the sum doesn't fit into 64 bits".to_owned()))
            }
            _ => Err(ApiError::BadRequest("the value is not a whole number of 64 bits".to_owned())),
        }
    }
}

fn count_told(bytes: usize) -> Result<(), ApiError> {
    let told = TOLD_BYTES.try_with(|told| told.replace(told.get() + bytes)).unwrap_or(0);
    if told + bytes <= VALUES_TOLD_BYTES_MAX {
        return Ok(());
    }
    Err(ApiError::LimitExceeded(format!(
        "one request may read {VALUES_TOLD_BYTES_MAX} bytes of values: ask for this one in another"
    )))
}

fn key(fields: &mut Params<'_>) -> Result<ValueKey, ApiError> {
    let name: String = fields.required("key")?;
    Ok(ValueKey::new(KeySpace::Database(0), name.as_bytes()).map_err(StoreError::from)?)
}

/// 0 is refused: a lock whose time was rounded to 0 must not be held for ever.
fn lifespan(fields: &mut Params<'_>) -> Result<Lifespan, ApiError> {
    match fields.unless_null("ttl_ms")? {
        None => Ok(Lifespan::Endless),
        Some(0) => Err(ApiError::BadRequest(
            "`ttl_ms` must be at least 1; leave it out for a value without an end".to_owned(),
        )),
        Some(ms) => Ok(Lifespan::Ms(ms)),
    }
}

fn condition(fields: &mut Params<'_>) -> Result<Condition, ApiError> {
    Ok(bytes(fields, "if_value", "if_b64value")?.map_or(Condition::Always, Condition::Equals))
}

/// Reads bytes that are given in one of two fields: as a text, or in base64. They may be empty.
fn bytes(fields: &mut Params<'_>, text: &str, base64: &str) -> Result<Option<Bytes>, ApiError> {
    match (fields.unless_null::<String>(text)?, fields.unless_null::<String>(base64)?) {
        (Some(_), Some(_)) => Err(exclusive(text, base64)),
        (None, Some(encoded)) => match STANDARD.decode(encoded) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(_) => Err(ApiError::BadRequest(format!("`{base64}` is not base64"))),
        },
        (text, None) => Ok(text.map(Bytes::from)),
    }
}

fn exclusive(one: &str, other: &str) -> ApiError {
    ApiError::BadRequest(format!("give `{one}` or `{other}`, not both"))
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Limit(_) | StoreError::TooLarge => Self::LimitExceeded(error.to_string()),
            StoreError::Busy => Self::Busy,
            StoreError::NoMemory => Self::Refused(ErrorCode::NoMemory),
            StoreError::NoDisk => Self::Refused(ErrorCode::NoDisk),
            StoreError::NoReplica => Self::Refused(ErrorCode::NoReplica),
            StoreError::NotServing | StoreError::ReadTimeout => {
                Self::Unreachable(error.to_string())
            }
            StoreError::Unknown => Self::NoAnswer,
        }
    }
}
