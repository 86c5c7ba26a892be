//! Restores the members of collections. An existing collection keeps its members and its TTL, and an existing list
//! gets no elements.
//!
//! A long list arrives in parts, and clients may pop and push meanwhile. So the transaction that adds a part also
//! records its number, in a value with the list's name and slot. A part is added if it is the next one.
use bytes::Bytes;

use super::PROGRESS_TTL;
use orbweb_client::store::{Store, StoreError};
use orbweb_protocol::backup::element_fingerprint;
use orbweb_protocol::collection::{
    CollectionKind, CollectionOp, Insertion, MemberOp, Pair, Parts, RangeRead, Returned, Selection,
};
use orbweb_protocol::value::{
    Condition, KeySpace, StepOutcome, StepStatus, Transaction, Ttl, ValueEdit, ValueGuard,
    ValueKey, ValueStep,
};

/// How often a part is tried while clients create and change its key.
const ATTEMPTS_MAX: usize = 8;

/// Some members of a collection in a backup.
pub(super) struct CollectionPart {
    pub(super) backup: u128,
    pub(super) key: ValueKey,
    pub(super) kind: CollectionKind,
    pub(super) members: Vec<Pair>,
    pub(super) ttl_ms: Option<u64>,
    /// The number of the part in a long list, from 1; otherwise 0.
    pub(super) number: u64,
    /// For a later part of a list, the fingerprint of the element before it.
    pub(super) previous: u64,
}

impl CollectionPart {
    /// Returns false if the cluster has data in the part's place.
    pub(super) async fn add_to(self, store: &Store) -> Result<bool, StoreError> {
        for _ in 0..ATTEMPTS_MAX {
            let Some(transaction) = self.plan(store).await? else { return Ok(false) };
            if let Some(outcomes) = store.run(transaction).await? {
                return Ok(outcomes[0].is_done());
            }
        }
        Err(StoreError::Busy)
    }

    /// The transaction that adds the part to the key's current value; `None` if it is skipped.
    async fn plan(&self, store: &Store) -> Result<Option<Transaction>, StoreError> {
        let state = store.read_after(None, self.key.clone(), false).await?;
        let starts_list = self.kind == CollectionKind::List && self.number <= 1;
        if state.value.as_ref().is_some_and(|it| starts_list || it.kind() != Some(self.kind)) {
            return Ok(None);
        }
        let insertion = Insertion::of(self.kind, &self.members).ok_or(StoreError::TooLarge)?;
        let Some(index) = self.find_place(&insertion, store).await? else { return Ok(None) };
        let mut transaction = Transaction::default();
        if state.value.is_none() || !matches!(insertion, Insertion::Members(_)) {
            transaction.guards.push(ValueGuard { key: self.key.clone(), version: state.version });
        }
        let ops = insertion.into_ops(index).into_iter();
        transaction.steps.extend(ops.map(|op| ValueStep::new(self.key.clone(), op.into())));
        // An existing collection with a TTL may expire before the insertion, which then creates a new one.
        let may_create = state.value.is_none_or(|value| value.ttl_ms.is_some());
        if let Some(ttl_ms) = self.ttl_ms.filter(|_| may_create) {
            let has_no_ttl = Condition::TtlWithin { min_ms: u64::MAX, max_ms: u64::MAX };
            let set_ttl = ValueStep::new(self.key.clone(), ValueEdit::SetTtl(Ttl::Ms(ttl_ms)));
            transaction.steps.push(set_ttl.only_if(has_no_ttl));
        }
        let is_next = self.number == 0 || self.record_progress(&mut transaction, store).await?;
        Ok(is_next.then_some(transaction))
    }

    /// The index of a large element, and otherwise 0; `None` if a large member exists already.
    async fn find_place(
        &self,
        insertion: &Insertion,
        store: &Store,
    ) -> Result<Option<i64>, StoreError> {
        let name = match insertion {
            Insertion::Members(_) => return Ok(Some(0)),
            Insertion::LargeElement((name, _)) | Insertion::LargeName(name, _) => name,
        };
        let lengths = self.read(MemberOp::Lengths(vec![name.clone()]), store).await?;
        let lengths = lengths.output.and_then(|output| output.returned);
        if matches!(lengths, Some(Returned::Numbers(it)) if it.iter().any(Option::is_some)) {
            return Ok(None);
        } else if self.kind != CollectionKind::List {
            return Ok(Some(0));
        }
        let before = MemberOp::Count(Selection::Keys(Bytes::new(), name.clone()));
        Ok(match self.read(before, store).await?.status {
            StepStatus::Done(count) => Some(count),
            _ => None,
        })
    }

    /// Makes the transaction record the number of this part. Returns false unless the part is the next one.
    async fn record_progress(
        &self,
        transaction: &mut Transaction,
        store: &Store,
    ) -> Result<bool, StoreError> {
        let key = ValueKey::new(KeySpace::UPLOADS, self.key.name())?.in_group(self.key.group());
        let progress = |number| format!("{:x} {:?} {number}", self.backup, self.key.space());
        let state = store.read(key.clone()).await?;
        let is_next = match state.value {
            _ if self.number == 1 => true,
            Some(value) if value.bytes == progress(self.number - 1) => true,
            // The record of the progress may have expired.
            _ => self.continues_list(store).await?,
        };
        transaction.guards.push(ValueGuard { key: key.clone(), version: state.version });
        let edit = ValueEdit::Set(progress(self.number).into(), PROGRESS_TTL);
        transaction.steps.push(ValueStep::new(key, edit));
        Ok(is_next)
    }

    /// Whether the list ends with the element before this part.
    async fn continues_list(&self, store: &Store) -> Result<bool, StoreError> {
        let read_last = MemberOp::Read(RangeRead::new(Selection::Ranks(-1, -1), Parts::Both));
        let returned = self.read(read_last, store).await?.output.and_then(|it| it.returned);
        let Some(Returned::Members(last)) = returned else { return Ok(false) };
        Ok(last.first().map(|(position, value)| element_fingerprint(position, value))
            == Some(self.previous))
    }

    async fn read(&self, op: MemberOp, store: &Store) -> Result<StepOutcome, StoreError> {
        let step = ValueStep::new(self.key.clone(), CollectionOp::Any(self.kind, op).into());
        store.read_step(&step).await
    }
}
