//! Fuzzes the metadata that members gossip about themselves. Each input line has a key and a value.
use std::collections::BTreeMap;

use orbweb_membership::metadata::{
    LINKS_MAX, MemberMetadata, MetadataError, URL_BYTES_MAX, WEIGHT_MAX,
};

use super::{outcome, size_bucket};

pub(crate) fn run(input: &[u8]) -> u64 {
    let text = String::from_utf8_lossy(input);
    let pairs: BTreeMap<&str, &str> =
        text.lines().filter_map(|line| line.split_once(' ')).collect();
    match MemberMetadata::parse(|key| pairs.get(key).copied()) {
        Ok(metadata) => {
            assert!(metadata.client_url.len() <= URL_BYTES_MAX);
            assert!(metadata.links.len().max(metadata.distrusted.len()) <= LINKS_MAX);
            assert!((1..=WEIGHT_MAX).contains(&metadata.weight));
            let encoded: BTreeMap<String, String> = metadata.to_pairs().into_iter().collect();
            let reparsed = MemberMetadata::parse(|key| encoded.get(key).map(String::as_str));
            assert_eq!(reparsed.as_ref(), Ok(&metadata), "the metadata doesn't round-trip");
            outcome((
                metadata.state as u8,
                size_bucket(metadata.links.len()),
                size_bucket(metadata.distrusted.len()),
            ))
        }
        Err(MetadataError::Missing(key)) => outcome(key),
        Err(MetadataError::Invalid { key, value }) => {
            assert!(value.chars().count() <= 40, "the sender controls the length of a log line");
            outcome((key, size_bucket(value.len())))
        }
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let released = include_str!("../../fixtures/golden/gossip-1.txt");
    let newer_version = released.replace("state up", "state leaving\nfrom-the-future x");
    let many_links = released.replace("links ", &format!("links {}", "0000abcd".repeat(300)));
    [released.to_owned(), newer_version, many_links].map(String::into_bytes).into()
}
