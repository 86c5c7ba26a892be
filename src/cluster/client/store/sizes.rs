//! Measures the keys that another layout would put into one slot.
use std::collections::BTreeMap;

use futures_util::future::try_join_all;

use super::conversion::PAGE_KEYS;
use super::{Store, StoreError};
use orbweb_protocol::collection::{CollectionOp, MemberOp, Parts, RangeRead, Returned, Selection};
use orbweb_protocol::value::{KeySpace, Layout, STEP_OVERHEAD_BYTES, ValueKey, ValueStep};

/// The size of a collection is extrapolated from its first members.
const SAMPLE: Selection = Selection::Ranks(0, 63);
/// How many keys are measured concurrently.
const CONCURRENT_KEYS: usize = 256;

impl Store {
    /// Whether the keys that `layout` keeps together exceed `bytes_max` in any slot. It reads each key of these databases.
    pub async fn overflows_a_slot(
        &self,
        layout: &Layout,
        databases: &[u8],
        bytes_max: u64,
    ) -> Result<bool, StoreError> {
        let slot_of = |key: &ValueKey| self.slot(&layout.place(key.clone()));
        let mut by_slot = BTreeMap::<_, u64>::new();

        for database in databases {
            let mut cursor = Some(0);
            while let Some(from) = cursor {
                let mut page = self.keys(KeySpace::Database(*database), from, PAGE_KEYS).await?;
                page.keys.retain(|key| layout.place(key.clone()).group().is_some());
                for keys in page.keys.chunks(CONCURRENT_KEYS) {
                    let sizes = try_join_all(keys.iter().map(|key| self.size_of(key))).await?;
                    for (key, bytes) in keys.iter().zip(sizes) {
                        *by_slot.entry(slot_of(key)).or_default() += bytes as u64;
                    }
                }

                if by_slot.values().any(|bytes| *bytes > bytes_max) {
                    return Ok(true);
                }
                cursor = Some(page.next).filter(|next| *next > 0);
            }
        }
        Ok(false)
    }

    async fn size_of(&self, key: &ValueKey) -> Result<usize, StoreError> {
        let state = self.read_after(None, key.clone(), false).await?.without_bytes();
        let len = state.omitted_bytes.unwrap_or(0) as usize;
        let entry_bytes = key.name().len() + STEP_OVERHEAD_BYTES;
        let Some(kind) = state.value.and_then(|value| value.kind()) else {
            return Ok(entry_bytes + len);
        };

        let read = CollectionOp::Any(kind, MemberOp::Read(RangeRead::new(SAMPLE, Parts::Both)));
        let outcome = self.read_step(&ValueStep::new(key.clone(), read.into())).await?;
        let Some(Returned::Members(sample)) = outcome.output.and_then(|output| output.returned)
        else {
            return Ok(entry_bytes);
        };
        let sample_bytes: usize = sample.iter().map(|(name, value)| name.len() + value.len()).sum();
        Ok(entry_bytes + sample_bytes * len / sample.len().max(1))
    }
}
