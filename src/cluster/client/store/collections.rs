//! Work on collections that needs several requests, because no request may be large.
use bytes::Bytes;
use tokio::task::coop;

use super::{Store, StoreError, StoreFuture};
use orbweb_delivery::event::Reply;
use orbweb_protocol::collection::{
    Collection, CollectionKind, CollectionOp, EntryId, MemberChange, MemberOp, MemberStamp,
    PAGE_BYTES, Parts, RangeRead, Returned, Selection,
};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::value::{
    KeySpace, StepOutcome, StoredValue, Transaction, Ttl, ValueEdit, ValueKey, ValueQuery,
    ValueResponse, ValueState, ValueStep, ValueVersion,
};

/// An upload that makes no progress expires after this time.
const UPLOAD_TTL_MS: u64 = 60_000;
/// The size of the values in which bytes are uploaded.
const UPLOAD_PART_BYTES: usize = 4 << 20;

impl Store {
    /// Runs the operation that continues an outcome, if it has one.
    pub fn continue_step(
        &self,
        key: &ValueKey,
        outcome: &StepOutcome,
    ) -> Option<StoreFuture<StepOutcome>> {
        Some(self.start_step(ValueStep::new(key.clone(), outcome.rest()?.clone().into())))
    }

    /// Reads a page, and returns it with its version. The owner tries to serve all pages of one `reader` from one
    /// version.
    pub fn read_members(
        &self,
        key: &ValueKey,
        op: &CollectionOp,
        reader: u64,
    ) -> StoreFuture<(StepOutcome, ValueVersion)> {
        let query = ValueQuery::Page { key: key.clone(), op: op.clone().into(), reader };
        self.query(query, |reply| match reply {
            Reply::Value(ValueResponse::Page(page, version)) => Some((page, *version)),
            _ => None,
        })
    }

    fn start_step(&self, step: ValueStep) -> StoreFuture<StepOutcome> {
        if step.writes() { self.run_step(step) } else { self.read_step(&step) }
    }

    /// Runs a step, and reads the further pages of its outcome. It fails as soon as they exceed `bytes_max`.
    pub async fn run_with_all_pages(
        &self,
        step: ValueStep,
        bytes_max: usize,
    ) -> Result<StepOutcome, StoreError> {
        let key = step.key.clone();
        let mut whole = self.start_step(step).await?;
        let mut bytes = whole.returned_bytes();

        while let Some(next) = self.continue_step(&key, &whole) {
            let page = next.await?;
            bytes += page.returned_bytes();
            if bytes > bytes_max {
                return Err(StoreError::TooManyMembers(bytes_max));
            }
            whole.output.get_or_insert_default().append(*page.output.unwrap_or_default());
        }
        Ok(whole)
    }

    /// Reads a key with all members of its collection, which may need up to `bytes_max`. They are a snapshot only if
    /// the key still has the returned version afterwards.
    pub async fn read_whole(
        &self,
        key: ValueKey,
        bytes_max: usize,
    ) -> Result<ValueState, StoreError> {
        let state = self.read(key.clone()).await?;
        self.load_members(&key, state, bytes_max).await
    }

    /// Adds the members that the response to a read has omitted.
    pub async fn load_members(
        &self,
        key: &ValueKey,
        mut state: ValueState,
        bytes_max: usize,
    ) -> Result<ValueState, StoreError> {
        let collection = state.value.as_mut().and_then(|value| value.collection.as_mut());
        let Some(omitted) = collection.filter(|collection| collection.is_empty()) else {
            return Ok(state);
        };
        let mut collection = Collection::new(omitted.kind());
        let all = MemberOp::Read(RangeRead::new(Selection::ALL, Parts::Both));
        let first = ValueStep::new(key.clone(), CollectionOp::Any(collection.kind(), all).into());
        let mut next = Some(self.read_step(&first));
        while let Some(request) = next {
            let page = request.await?;
            next = self.continue_step(key, &page);
            if let Some(Returned::Members(members)) = page.output.and_then(|output| output.returned)
            {
                for (name, value) in members {
                    collection.apply(&MemberChange::Put(name, value), MemberStamp::default());
                    coop::consume_budget().await;
                }
            }
            if collection.bytes() > bytes_max {
                return Err(StoreError::TooManyMembers(bytes_max));
            }
        }
        let is_gone = collection.is_empty();
        *omitted = collection.into();
        Ok(ValueState { value: state.value.filter(|_| !is_gone), omitted_bytes: None, ..state })
    }

    /// Returns the steps that replace the value of a key at once. This first uploads a large collection, which the
    /// steps then copy.
    pub async fn steps_to_replace(
        &self,
        key: ValueKey,
        value: &StoredValue,
    ) -> Result<Vec<ValueStep>, StoreError> {
        let ttl = value.ttl_ms.map_or(Ttl::Infinite, Ttl::Ms);
        let step = |edit| ValueStep::new(key.clone(), edit);
        let Some(collection) = value.collection.as_deref() else {
            return Ok(vec![step(ValueEdit::Set(value.bytes.clone(), ttl))]);
        };
        if collection.bytes() <= PAGE_BYTES / 4 {
            let edits =
                collection.insertions().map(ValueEdit::from).chain([ValueEdit::SetTtl(ttl)]);
            return Ok([ValueEdit::Delete].into_iter().chain(edits).map(step).collect());
        }
        let upload = self.upload_key(self.slot(&key));
        for insertion in collection.insertions() {
            let edits = [insertion.into(), ValueEdit::SetTtl(Ttl::Ms(UPLOAD_TTL_MS))];
            let steps =
                edits.into_iter().map(|edit| ValueStep::new(upload.clone(), edit)).collect();
            self.run(Transaction { guards: Vec::new(), steps }).await?;
        }
        let copy = step(ValueEdit::CopyCollection(upload.clone()));
        Ok(vec![copy, step(ValueEdit::SetTtl(ttl)), ValueStep::new(upload, ValueEdit::Delete)])
    }

    /// A new key in a slot, for a value that expires unless it is used soon.
    fn upload_key(&self, slot: Slot) -> ValueKey {
        self.key_in_slot(KeySpace::UPLOADS, slot, &format!("{:x}", rand::random::<u128>()))
    }

    /// Returns the steps that store bytes of any size in a slot for a short time, one for each part.
    pub fn steps_to_upload(&self, slot: Slot, bytes: &Bytes) -> Vec<ValueStep> {
        let parts = bytes.chunks(UPLOAD_PART_BYTES).map(|part| bytes.slice_ref(part));
        parts
            .map(|part| {
                ValueStep::new(self.upload_key(slot), ValueEdit::Set(part, Ttl::Ms(UPLOAD_TTL_MS)))
            })
            .collect()
    }

    /// Waits until a key has a collection of this type. Another caller may remove its members first.
    pub async fn wait_for_members(
        &self,
        key: &ValueKey,
        kind: CollectionKind,
    ) -> Result<(), StoreError> {
        self.wait_for(ValueQuery::AwaitMembers(key.clone(), kind)).await
    }

    /// Waits until a stream may have an entry after this id.
    pub async fn wait_for_entries(&self, key: &ValueKey, after: EntryId) -> Result<(), StoreError> {
        self.wait_for(ValueQuery::AwaitEntries(key.clone(), after)).await
    }

    async fn wait_for(&self, query: ValueQuery) -> Result<(), StoreError> {
        let extract =
            |reply| matches!(reply, Reply::Value(ValueResponse::JobAvailable)).then_some(());
        let mut layouts = self.inner.conditions.watch_layout();
        loop {
            tokio::select! {
                result = self.query(query.clone(), extract) => match result {
                    Err(StoreError::ReadTimeout) => {}
                    result => return result,
                },
                // The members may arrive in another slot.
                _ = layouts.changed() => {}
            }
        }
    }
}
