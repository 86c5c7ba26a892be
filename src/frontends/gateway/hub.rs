//! The hub: local subscribers by channel. Each shard has one for its connections. It is generic over the subscriber
//! type.
use std::collections::HashMap;
use std::hash::Hash;

/// Channels with fewer subscribers use a linear search, which is faster and smaller than an index.
const INDEX_THRESHOLD: usize = 32;

/// Subscribers by channel. `K` identifies a subscriber, and `V` is the data that delivery needs about it.
#[derive(Debug)]
pub(super) struct Hub<C, K, V> {
    channels: HashMap<C, Subscribers<K, V>>,
}

#[derive(Debug)]
struct Subscribers<K, V> {
    list: Vec<(K, V)>,
    /// Boxed, since most channels have none.
    index: Option<Box<SubscriberIndex<K>>>,
}

/// Each subscriber's position in the list.
#[derive(Debug)]
struct SubscriberIndex<K>(HashMap<K, usize>);

impl<C, K, V> Default for Hub<C, K, V> {
    fn default() -> Self {
        Self { channels: HashMap::new() }
    }
}

impl<C: Eq + Hash, K: Copy + Eq + Hash, V> Hub<C, K, V> {
    /// Adds a subscriber, or replaces its value. Returns the previous value.
    pub(super) fn subscribe(&mut self, channel: C, key: K, value: V) -> Option<V> {
        let empty = || Subscribers { list: Vec::with_capacity(1), index: None };
        self.channels.entry(channel).or_insert_with(empty).insert(key, value)
    }

    /// Removes a subscriber, and returns its value.
    pub(super) fn unsubscribe(&mut self, channel: &C, key: K) -> Option<V> {
        let subscribers = self.channels.get_mut(channel)?;
        let found = subscribers.remove(key);
        if subscribers.list.is_empty() {
            self.channels.remove(channel);
        }
        found
    }

    /// The value of a subscriber.
    pub(super) fn get_mut(&mut self, channel: &C, key: K) -> Option<&mut V> {
        let subscribers = self.channels.get_mut(channel)?;
        let position = subscribers.find(key)?;
        Some(&mut subscribers.list[position].1)
    }

    /// The subscribers of a channel.
    pub(super) fn subscribers(&self, channel: &C) -> &[(K, V)] {
        self.channels.get(channel).map_or(&[], |subscribers| &subscribers.list)
    }
}

impl<K: Copy + Eq + Hash, V> Subscribers<K, V> {
    fn insert(&mut self, key: K, value: V) -> Option<V> {
        if let Some(position) = self.find(key) {
            return Some(std::mem::replace(&mut self.list[position].1, value));
        }
        self.list.push((key, value));
        match &mut self.index {
            Some(index) => {
                index.0.insert(key, self.list.len() - 1);
            }
            None if self.list.len() >= INDEX_THRESHOLD => {
                let index = self.list.iter().enumerate().map(|(n, e)| (e.0, n)).collect();
                self.index = Some(Box::new(SubscriberIndex(index)));
            }
            None => {}
        }
        None
    }

    fn find(&self, key: K) -> Option<usize> {
        match &self.index {
            Some(index) => index.0.get(&key).copied(),
            None => self.list.iter().position(|entry| entry.0 == key),
        }
    }

    fn remove(&mut self, key: K) -> Option<V> {
        let position = self.find(key)?;
        let (_, value) = self.list.swap_remove(position);
        if let Some(index) = &mut self.index {
            index.0.remove(&key);
            if let Some(moved) = self.list.get(position) {
                index.0.insert(moved.0, position);
            }
        }
        // Hysteresis: a channel near the threshold must not rebuild its index repeatedly.
        if self.list.len() < INDEX_THRESHOLD / 2 {
            self.index = None;
        }
        if self.list.len() < self.list.capacity() / 4 {
            self.list.shrink_to(self.list.len() * 2);
        }
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn empty_channels_are_removed() {
        let mut hub = Hub::default();
        assert_eq!(hub.subscribe("a", 1, 'x'), None);
        assert_eq!(hub.subscribe("a", 1, 'y'), Some('x'));
        assert_eq!(hub.subscribers(&"a"), [(1, 'y')]);
        assert_eq!(hub.unsubscribe(&"a", 1), Some('y'));
        assert_eq!(hub.unsubscribe(&"a", 1), None);
        assert!(hub.channels.is_empty());
        assert!(hub.subscribers(&"a").is_empty());
    }

    proptest! {
        #[test]
        fn the_hub_behaves_like_a_map(steps in prop::collection::vec((any::<bool>(), 0..3u8, 0..90u32), 0..900)) {
            let mut hub = Hub::default();
            let mut model: BTreeMap<(u8, u32), usize> = BTreeMap::new();
            for (n, (add, channel, key)) in steps.into_iter().enumerate() {
                if add {
                    prop_assert_eq!(hub.subscribe(channel, key, n), model.insert((channel, key), n));
                } else {
                    prop_assert_eq!(hub.unsubscribe(&channel, key), model.remove(&(channel, key)));
                }
            }
            for channel in 0..3u8 {
                let mut actual = hub.subscribers(&channel).to_vec();
                actual.sort_unstable();
                let expected: Vec<_> = model.range((channel, 0)..=(channel, u32::MAX)).map(|(k, v)| (k.1, *v)).collect();
                prop_assert_eq!(actual, expected);
            }
        }
    }
}
