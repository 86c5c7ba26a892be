//! Restores the members of collections. An existing collection keeps its members and its TTL. A list gets no elements
//! between its own.
use orbweb_client::store::{Store, StoreError};
use orbweb_protocol::backup::element_fingerprint;
use orbweb_protocol::collection::{
    CollectionKind, CollectionOp, MemberOp, Pair, Parts, RangeRead, Returned, Selection,
};
use orbweb_protocol::value::{
    Condition, Transaction, Ttl, ValueEdit, ValueGuard, ValueKey, ValueStep,
};

/// How often a part is tried while clients create and change its key.
const ATTEMPTS_MAX: usize = 8;

/// Some members of a collection in a backup.
pub(super) struct CollectionPart {
    pub(super) key: ValueKey,
    pub(super) kind: CollectionKind,
    pub(super) members: Vec<Pair>,
    pub(super) ttl_ms: Option<u64>,
    /// For a later part of a list, the fingerprint of the element before it.
    pub(super) previous: Option<u64>,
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
        let is_list = self.kind == CollectionKind::List;
        if let Some(value) = &state.value
            && (value.kind() != Some(self.kind) || is_list && !self.continues_list(store).await?)
        {
            return Ok(None);
        }
        let mut transaction = Transaction::from(self.step(MemberOp::Insert(self.members.clone())));
        if is_list || state.value.is_none() {
            transaction.guards.push(ValueGuard { key: self.key.clone(), version: state.version });
        }
        // An existing collection with a TTL may expire before the insertion, which then creates a new one.
        let may_create = state.value.is_none_or(|value| value.ttl_ms.is_some());
        if let Some(ttl_ms) = self.ttl_ms.filter(|_| may_create) {
            let has_no_ttl = Condition::TtlWithin { min_ms: u64::MAX, max_ms: u64::MAX };
            let set_ttl = ValueStep::new(self.key.clone(), ValueEdit::SetTtl(Ttl::Ms(ttl_ms)));
            transaction.steps.push(set_ttl.only_if(has_no_ttl));
        }
        Ok(Some(transaction))
    }

    /// Whether the existing list ends with the element before this part.
    async fn continues_list(&self, store: &Store) -> Result<bool, StoreError> {
        let Some(previous) = self.previous else { return Ok(false) };
        let read_last =
            self.step(MemberOp::Read(RangeRead::new(Selection::Ranks(-1, -1), Parts::Both)));
        let returned = store.read_step(None, &read_last).await?.output.and_then(|it| it.returned);
        let Some(Returned::Members(last)) = returned else { return Ok(false) };
        Ok(last.first().map(|(position, value)| element_fingerprint(position, value))
            == Some(previous))
    }

    fn step(&self, op: MemberOp) -> ValueStep {
        ValueStep::new(self.key.clone(), CollectionOp::Any(self.kind, op).into())
    }
}
