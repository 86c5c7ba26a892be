//! The layout of release 0.4, in which a key may be stored outside its group: release 0.3 had no groups. Before the first
//! request for a key of a group, `migration.rs` moves all such keys. A *marker* in the group's slot records that.
use bytes::Bytes;

use super::conversion::PAGE_KEYS;
use super::{Store, StoreError};
use orbweb_protocol::value::{
    ClusterLayout, GroupId, KeySpace, Ttl, ValueEdit, ValueKey, ValueStep,
};
use orbweb_runtime::tasks::lock;

fn marker_of(group: GroupId) -> ValueKey {
    ValueKey::new(KeySpace::GROUP_MARKERS, &group.to_bytes())
        .expect("a short name")
        .in_group(Some(group))
}

impl Store {
    /// The group of a key, if some of its keys may have yet to move into it.
    pub(super) fn incomplete_group(&self, key: &ValueKey) -> Option<GroupId> {
        key.group().filter(|group| {
            !group.is_database()
                && !lock(&self.inner.complete_groups).contains(group)
                && self.known_layout().is_some_and(|layout| layout.is_inherited())
        })
    }

    pub(super) async fn complete_group(
        &self,
        layout: &ClusterLayout,
        group: GroupId,
    ) -> Result<(), StoreError> {
        if self.read(marker_of(group)).await?.value.is_none() {
            let counts = self.key_counts().await;
            for space in (0..KeySpace::DATABASES).map(KeySpace::Database) {
                if counts.as_ref().is_none_or(|counts| counts.contains_key(&space)) {
                    self.move_into_group(layout, group, space).await?;
                }
            }
            self.run_step(ValueStep::new(
                marker_of(group),
                ValueEdit::Set(Bytes::new(), Ttl::Infinite),
            ))
            .await?;
        }

        lock(&self.inner.complete_groups).insert(group);
        Ok(())
    }

    async fn move_into_group(
        &self,
        layout: &ClusterLayout,
        group: GroupId,
        space: KeySpace,
    ) -> Result<(), StoreError> {
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let mut page = self.keys(space, from, PAGE_KEYS).await?;
            page.keys.retain(|key| layout.current.place(key.clone()).group() == Some(group));
            self.move_misplaced(layout, page.keys).await?;
            cursor = Some(page.next).filter(|next| *next > 0);
        }
        Ok(())
    }
}
