//! Tests of the B-tree: a comparison with `BTreeMap`, its pages and their encoding.
use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::msgpack;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

fn put(map: &mut PackedMap, key: &[u8], value: &[u8]) {
    map.replace(map.locate(key).0, key, &[value]);
}

fn entries<'a>(entries: impl Iterator<Item = Entry<'a>>) -> Vec<(Vec<u8>, Vec<u8>)> {
    entries.map(|entry| (entry.key.to_vec(), entry.value.to_vec())).collect()
}

/// Enough entries for three levels.
fn filled() -> (PackedMap, Model) {
    let model: Model =
        (0..3_000_u16).map(|n| ((n * 2).to_be_bytes().into(), vec![7; 400])).collect();
    let mut map = PackedMap::default();
    for (key, value) in model.iter() {
        put(&mut map, key, value);
    }
    (map, model)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]
    #[test]
    fn it_behaves_like_a_btree_map_and_clones_keep_their_entries(
        steps in prop::collection::vec((0..8_u8, 0..6_000_u16, 0..1_500_usize), 0..200),
    ) {
        let (mut map, mut model) = filled();
        let (clone, original) = (map.clone(), Vec::from_iter(model.clone()));
        for (kind, number, size) in steps {
            let key = number.to_be_bytes();
            let last = (number + size as u16 / 4).to_be_bytes();
            match kind {
                0..4 => {
                    let value = vec![kind; size >> (2 * kind)];
                    put(&mut map, &key, &value);
                    model.insert(key.into(), value);
                }
                4..7 => {
                    map.remove(&key);
                    model.remove(&key[..]);
                }
                _ => {
                    map.remove_ranks(map.ranks_between(&key, &last));
                    model.retain(|other, _| !(&key[..]..=&last[..]).contains(&&other[..]));
                }
            }
            prop_assert_eq!(map.get(&key).map(|it| it.value), model.get(&key[..]).map(|it| &it[..]));
            let ranks = map.ranks_between(&key, &last);
            let mut expected = Vec::from_iter(model.range(key.to_vec()..=last.to_vec()).map(|(k, v)| (k.clone(), v.clone())));
            prop_assert_eq!(&entries(map.range(ranks.clone(), false)), &expected);
            expected.reverse();
            prop_assert_eq!(entries(map.range(ranks, true)), expected);
        }
        prop_assert_eq!(entries(map.range(0..usize::MAX, false)), Vec::from_iter(model));
        prop_assert_eq!(entries(clone.range(0..usize::MAX, false)), original);
    }
}

#[test]
fn encoded_parts_add_up_to_the_map_even_if_they_are_repeated() {
    let (map, mut rebuilt) = (filled().0, PackedMap::default());
    for part in map.split(10_000) {
        let encoded = rmp_serde::to_vec(&part).expect("bytes");
        assert!(encoded.len() < 10_200);
        let part = msgpack::decode(&encoded).expect("valid");
        rebuilt.append(&part);
        rebuilt.append(&part);
    }
    assert!(rebuilt == map);
}

#[test]
fn pages_stay_full_in_any_order_of_insertions_and_removals() {
    let orders: [fn(u32) -> u32; 3] = [|n| n, |n| !n, |n| n.wrapping_mul(2_654_435_761)];
    for order in orders {
        let mut map = PackedMap::default();
        for n in 0..10_000 {
            put(&mut map, &order(n).to_be_bytes(), &[0; 26]);
        }
        assert!(map.bytes() < 10_000 * 42, "{}", map.bytes());
        (0..10_000).filter(|n| n % 50 > 0).for_each(|n| map.remove(&order(n).to_be_bytes()));
        assert!(map.bytes() < 200 * 48, "{}", map.bytes());
    }
}

fn update(map: &mut PackedMap, keys: impl Iterator<Item = u32>, value: Option<&[u8]>) {
    let updates = keys.map(|key| Update::new(key.to_be_bytes().to_vec().into(), value));
    map.update(updates.collect(), |_, _| []);
}

#[test]
fn pages_stay_full_with_batches_of_any_size() {
    let key = |n: u32| n.wrapping_mul(2_654_435_761);
    for len in [100, 1_000, 10_000] {
        let batches = (0..10_000 / len).map(|it| it * len..(it + 1) * len);
        let mut map = PackedMap::default();
        for batch in batches.clone() {
            update(&mut map, batch.map(key), Some(&[0; 26]));
        }
        assert!(map.len() == 10_000 && map.bytes() < 10_000 * 42, "{}", map.bytes());
        for batch in batches {
            update(&mut map, batch.filter(|n| n % 50 > 0).map(key), None);
        }
        assert!(map.len() == 200 && map.bytes() < 200 * 48, "{}", map.bytes());
        update(&mut map, (0..10_000).step_by(50).map(key), None);
        assert_eq!(map.bytes(), 0);
    }
}

#[test]
fn a_batch_does_not_copy_a_large_neighbour() {
    let mut map = PackedMap::default();
    update(&mut map, 1..2, Some(&[0; PAGE_BYTES_MAX]));
    let before = map.clone();
    update(&mut map, [0, 2].into_iter(), Some(&[]));
    let address = |map: &PackedMap| map.get(&1_u32.to_be_bytes()).expect("kept").value.as_ptr();
    assert_eq!((map.len(), address(&map)), (3, address(&before)));
}

#[test]
fn malformed_pages_are_refused() {
    let malformed: [&[&[u8]]; 4] =
        [&[b""], &[b"\x01\x02ab"], &[b"\x01\x00b", b"\x01\x00a"], &[&[0xff; 12]]];
    for pages in malformed {
        let pages = Vec::from_iter(pages.iter().map(|page| Bytes::copy_from_slice(page)));
        let encoded = rmp_serde::to_vec(&pages).expect("bytes");
        assert!(msgpack::decode::<PackedMap>(&encoded).is_err(), "{pages:?}");
    }
}
