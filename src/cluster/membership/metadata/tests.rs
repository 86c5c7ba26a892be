//! Tests of the gossip encoding of the metadata.
use std::collections::BTreeMap;

use super::quorum::MEMBERSHIP;
use super::*;
use orbweb_members::quorum::{Durability, MemberSet, Membership, REMOVED_MAX};

fn sample_metadata() -> MemberMetadata {
    MemberMetadata {
        incarnation: Incarnation(5 << 100),
        client_url: "ws://a:8000".to_owned(),
        state: MemberState::Up,
        zone: None,
        impairment: None,
        disk_latency: None,
        has_stalled: false,
        links: vec![NameHash(3), NameHash(0xffff_fff0)],
        unlinked: None,
        member_digest: None,
        distrusted: vec![IncarnationHash(7)],
        quorum: QuorumState::default(),
        cluster: None,
        layout: None,
        protocol: 1,
        copies: 2,
        slots: 16384,
        weight: 3,
        headroom: Headroom::Enough,
        gatewayworker: None,
        redis: None,
        gateways: vec![],
    }
}

fn parse_pairs(pairs: &BTreeMap<String, String>) -> Result<MemberMetadata, MetadataError> {
    MemberMetadata::parse(|key| pairs.get(key).map(String::as_str))
}

#[test]
fn metadata_round_trips_and_unknown_keys_are_ignored() {
    let mut pairs: BTreeMap<_, _> = sample_metadata().to_pairs().into_iter().collect();
    pairs.insert("from-the-future".to_owned(), "x".to_owned());
    assert_eq!(parse_pairs(&pairs), Ok(sample_metadata()));
    pairs.remove(DISTRUSTED);
    let without_distrusted = MemberMetadata { distrusted: vec![], ..sample_metadata() };
    assert_eq!(parse_pairs(&pairs), Ok(without_distrusted), "older versions omit the key");
}

#[test]
fn headroom_round_trips_and_an_unknown_value_means_exhausted() {
    for headroom in Headroom::ALL {
        let metadata = MemberMetadata { headroom, ..sample_metadata() };
        assert_eq!(parse_pairs(&metadata.to_pairs().into_iter().collect()), Ok(metadata));
    }
    let mut pairs: BTreeMap<_, _> = sample_metadata().to_pairs().into_iter().collect();
    pairs.insert(HEADROOM.to_owned(), "from the future".to_owned());
    assert_eq!(parse_pairs(&pairs).map(|metadata| metadata.headroom), Ok(Headroom::Exhausted));
}

#[test]
fn the_gatewayworker_and_redis_addresses_round_trip() {
    let gatewayworker = Some("10.0.0.1:1236".parse().expect("an address"));
    let metadata =
        MemberMetadata { gatewayworker, redis: Some("n1:6379".into()), ..sample_metadata() };
    let mut pairs: BTreeMap<_, _> = metadata.to_pairs().into_iter().collect();
    assert_eq!(parse_pairs(&pairs), Ok(metadata));
    pairs.insert(GATEWAYWORKER.to_owned(), "from the future".to_owned());
    assert_eq!(parse_pairs(&pairs).map(|metadata| metadata.gatewayworker), Ok(None));
}

#[test]
fn php_gateways_round_trip_and_invalid_addresses_are_skipped() {
    let gateways = ["10.0.0.1:2900", "10.0.0.2:2900"].map(|it| it.parse().expect("an address"));
    let metadata = MemberMetadata { gateways: gateways.to_vec(), ..sample_metadata() };
    let mut pairs: BTreeMap<_, _> = metadata.to_pairs().into_iter().collect();
    assert_eq!(parse_pairs(&pairs), Ok(metadata));
    pairs.insert(GATEWAYS.to_owned(), "10.0.0.1:2900,from the future,".to_owned());
    assert_eq!(parse_pairs(&pairs).map(|metadata| metadata.gateways), Ok(gateways[..1].to_vec()));
}

#[test]
fn the_list_of_missing_links_can_replace_the_list_of_links() {
    let digest = MemberDigest::of([NameHash(2), NameHash(u32::MAX)].into_iter());
    let (unlinked, digest) = (Some(vec![NameHash(9)]), Some(digest));
    let both = MemberMetadata { unlinked, member_digest: digest, ..sample_metadata() };
    let pairs: BTreeMap<_, _> = both.to_pairs().into_iter().collect();
    assert_eq!(
        (pairs[UNLINKED].as_str(), pairs[MEMBER_DIGEST].as_str()),
        ("00000009", "0000000200000001")
    );
    assert_eq!(parse_pairs(&pairs), Ok(both.clone()));
    assert_eq!(both.links(), Links::Only(both.links.clone()), "the cluster has an older version");
    let unlinked_only = MemberMetadata { links: vec![], ..both };
    assert_eq!(unlinked_only.links(), Links::AllExcept(vec![NameHash(9)]));
}

#[test]
fn the_membership_is_gossiped_with_versions() {
    let set = |version, names: &[u32]| MemberSet {
        version,
        names: names.iter().copied().map(NameHash).collect(),
    };
    let quorum = QuorumState {
        membership: Membership {
            committed: 10,
            sets: [set(10, &[1, 2, 3]), set(11, &[2])].into(),
            removed: vec![NameHash(4)],
            ..Membership::default()
        },
        durability: Durability::Unsaved,
        former_name: Some(NameHash(7)),
        abstains: false,
    };
    let metadata = MemberMetadata { quorum, ..sample_metadata() };
    let mut pairs: BTreeMap<_, _> = metadata.to_pairs().into_iter().collect();
    assert_eq!(
        pairs[MEMBERSHIP],
        "a;unsaved;00000007;a:000000010000000200000003,b:00000002;00000004;"
    );
    assert_eq!(parse_pairs(&pairs), Ok(metadata));

    let too_many_removed = format!(
        "a;saved;;;{}",
        (0..=REMOVED_MAX).map(|name| format!("{name:08x}")).collect::<String>()
    );
    for invalid in [
        "",
        &too_many_removed,
        "a;saved;",
        "a;lost;;",
        "a;saved;;b:",
        "a;saved;;00000002",
        "ffffffffffffffff;saved;;",
    ] {
        pairs.insert(MEMBERSHIP.to_owned(), invalid.to_owned());
        assert_eq!(parse_pairs(&pairs), Err(invalid_value(MEMBERSHIP, invalid)));
    }

    let list = |first: usize| {
        (first..first + LINKS_MAX).map(|name| format!("{name:08x}")).collect::<String>()
    };
    pairs.insert(MEMBERSHIP.to_owned(), format!("a;saved;;a:{},b:{}", list(0), list(1)));
    let refused = parse_pairs(&pairs);
    assert!(matches!(refused, Err(MetadataError::Invalid { key: MEMBERSHIP, .. })), "{refused:?}");
}

#[test]
fn the_witnessed_members_follow_the_fields_of_release_0_7() {
    let mut metadata = sample_metadata();
    metadata.quorum.membership.witnessed = vec![NameHash(6)];

    let mut pairs: BTreeMap<_, _> = metadata.to_pairs().into_iter().collect();
    assert_eq!(pairs[MEMBERSHIP], "0;memory;;;;;;;00000006");
    assert_eq!(parse_pairs(&pairs), Ok(metadata.clone()));

    let counts_alone = "0;memory;;;;00000005;3;n1:0000000000000000000000000000000a;00000006";
    pairs.insert(MEMBERSHIP.to_owned(), counts_alone.to_owned());
    metadata.quorum.abstains = true;
    assert_eq!(parse_pairs(&pairs), Ok(metadata));
}

#[test]
fn the_encoding_matches_released_versions() {
    let golden = include_str!("../../../../tests/fixtures/golden/gossip-1.txt");
    let golden = golden.lines().filter(|line| !line.starts_with('#'));
    let golden: BTreeMap<String, String> = golden
        .filter_map(|line| line.split_once(' '))
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect();
    assert_eq!(parse_pairs(&golden), Ok(sample_metadata()));
    assert_eq!(sample_metadata().to_pairs().into_iter().collect::<BTreeMap<_, _>>(), golden);
    let states =
        [MemberState::Joining, MemberState::Up, MemberState::Leaving].map(MemberState::as_str);
    assert_eq!(states, ["joining", "up", "leaving"]);
}

#[test]
fn metadata_is_under_1_kib() {
    let bytes: usize =
        sample_metadata().to_pairs().iter().map(|(key, value)| key.len() + value.len()).sum();
    assert!(bytes + URL_BYTES_MAX < 1_024, "{bytes} bytes of metadata");
}

#[test]
fn incomplete_metadata_is_an_error_that_names_the_missing_key() {
    let mut pairs: BTreeMap<_, _> = sample_metadata().to_pairs().into_iter().collect();
    pairs.remove(STATE);
    assert_eq!(parse_pairs(&pairs), Err(MetadataError::Missing(STATE)));
}

#[test]
fn invalid_values_are_errors_not_panics() {
    let cases = [
        (LINKS, "abc"),
        (DISTRUSTED, "0123456"),
        (LINKS, "ééééaaaa"),
        (STATE, "asleep"),
        (WEIGHT, "65"),
        (SLOTS, "-1"),
        (COPIES, "0"),
        (INCARNATION, "7"),
    ];
    for (key, value) in cases {
        let mut pairs: BTreeMap<_, _> = sample_metadata().to_pairs().into_iter().collect();
        pairs.insert(key.to_owned(), value.to_owned());
        let expected = MetadataError::Invalid { key, value: value.to_owned() };
        assert_eq!(parse_pairs(&pairs), Err(expected));
    }
}

#[test]
fn states_only_advance() {
    let state = watch::Sender::new(MemberState::Joining);
    advance_state(&state, MemberState::Leaving);
    advance_state(&state, MemberState::Up);
    assert_eq!(*state.borrow(), MemberState::Leaving);
}
