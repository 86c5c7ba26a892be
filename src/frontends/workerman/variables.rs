//! GlobalData variables, kept as values in the store.
//!
//! An integer is stored as a decimal string, so that the slot's owner can increment it. Other values are stored in
//! PHP's serialization format. Null is equivalent to a missing variable.
use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use md5::{Digest as _, Md5};
use smallvec::smallvec;
use tokio::time::sleep;

use orbweb_client::store::{Store, StoreError, StoreFuture};
use orbweb_php::{NULL, PhpNumber, PhpScalar, PhpWriter};
use orbweb_protocol::value::{
    Condition, StepOutcome, StepStatus, StoredValue, Transaction, Ttl, ValueEdit, ValueGuard,
    ValueKey, ValueStep,
};

/// Backoff before retrying a request that the node was too busy to accept.
const BUSY_BACKOFF: Duration = Duration::from_millis(20);

/// One variable. All arguments and results are serialized PHP values. The caller applies the timeout.
pub(super) struct SharedVariable<'a> {
    pub(super) store: &'a Store,
    pub(super) key: ValueKey,
}

impl SharedVariable<'_> {
    pub(super) async fn get(&self) -> Result<Bytes, StoreError> {
        Ok(to_serialized(retry_while_busy(|| self.store.read(self.key.clone())).await?.value))
    }

    pub(super) async fn set(&self, value: Vec<u8>) -> Result<(), StoreError> {
        self.run(self.set_step(value)).await.map(drop)
    }

    pub(super) async fn delete(&self) -> Result<(), StoreError> {
        self.set(NULL.to_vec()).await
    }

    /// Sets the variable if it doesn't exist. Returns whether it was set.
    pub(super) async fn add(&self, value: Vec<u8>) -> Result<bool, StoreError> {
        Ok(self.run(self.set_step(value).only_if(Condition::Absent)).await?.previous.is_none())
    }

    /// Sets the variable if its current value has this hex-encoded MD5. Returns whether it was set.
    pub(super) async fn compare_and_swap(
        &self,
        md5: &[u8],
        value: Vec<u8>,
    ) -> Result<bool, StoreError> {
        if md5_matches(NULL, md5) {
            return self.add(value).await;
        }
        let step = self.set_step(value);
        loop {
            let state = retry_while_busy(|| self.store.read(self.key.clone())).await?;
            if !md5_matches(&to_serialized(state.value), md5) {
                return Ok(false);
            }
            let guard = ValueGuard { key: self.key.clone(), version: state.version };
            let transaction = Transaction { guards: vec![guard], steps: smallvec![step.clone()] };
            if retry_while_busy(|| self.store.run(transaction.clone())).await?.is_some() {
                return Ok(true);
            }
        }
    }

    /// Adds a number and returns the sum, or `None` if the variable doesn't exist. A non-numeric value counts as 0.
    pub(super) async fn increment(&self, step: PhpNumber) -> Result<Option<PhpNumber>, StoreError> {
        let mut current = match step {
            PhpNumber::Integer(step) => {
                let add = ValueStep::new(self.key.clone(), ValueEdit::Add(step));
                match self.run(add.only_if(Condition::Present).returning_previous()).await? {
                    StepOutcome { status: StepStatus::Done(sum), .. } => {
                        return Ok(Some(PhpNumber::Integer(sum)));
                    }
                    outcome => outcome.previous,
                }
            }
            PhpNumber::Float(_) => {
                retry_while_busy(|| self.store.read(self.key.clone())).await?.value
            }
        };
        // The owner can't add these operands, so use a compare-and-swap loop. A failed attempt returns the current
        // value for the next one.
        while let Some(before) = current {
            let unchanged = Condition::Equals(before.bytes.clone());
            let number = PhpNumber::parse(&to_serialized(Some(before)));
            let sum = number.unwrap_or(PhpNumber::Integer(0)).plus(step);
            let set = self.set_step(sum.serialized().into_bytes());
            let outcome = self.run(set.only_if(unchanged).returning_previous()).await?;
            if outcome.is_done() {
                return Ok(Some(sum));
            }
            current = outcome.previous;
        }
        Ok(None)
    }

    fn set_step(&self, value: Vec<u8>) -> ValueStep {
        let edit = match PhpScalar::parse(&value) {
            Some(PhpScalar::Null) => ValueEdit::Delete,
            Some(PhpScalar::Number(PhpNumber::Integer(integer))) => {
                ValueEdit::Set(integer.to_string().into(), Ttl::Infinite)
            }
            _ => ValueEdit::Set(value.into(), Ttl::Infinite),
        };
        ValueStep::new(self.key.clone(), edit)
    }

    async fn run(&self, step: ValueStep) -> Result<StepOutcome, StoreError> {
        retry_while_busy(|| self.store.run_step(step.clone())).await
    }
}

/// Retries a request while the node is too busy to accept it.
async fn retry_while_busy<T>(request: impl Fn() -> StoreFuture<T>) -> Result<T, StoreError> {
    loop {
        match request().await {
            Err(StoreError::Busy) => sleep(BUSY_BACKOFF).await,
            result => return result,
        }
    }
}

fn to_serialized(value: Option<StoredValue>) -> Bytes {
    match value.map(|value| value.bytes) {
        None => Bytes::from_static(NULL),
        Some(stored) if stored.first().is_some_and(u8::is_ascii_alphabetic) => stored,
        Some(digits) => {
            let mut writer = PhpWriter::with_capacity(digits.len() + 3);
            writer.decimal(&digits);
            writer.finish().into()
        }
    }
}

fn md5_matches(serialized: &[u8], md5: &[u8]) -> bool {
    let mut digits = String::with_capacity(32);
    for byte in Md5::digest(serialized) {
        write!(digits, "{byte:02x}").expect("writing to a string never fails");
    }
    digits.as_bytes() == md5
}
