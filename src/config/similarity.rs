//! Finds the known name that an unknown one was probably meant to be.

/// Names below this likeness (0 to 1) aren't suggested for an unknown one.
const SIMILARITY_MIN: f64 = 0.6;
/// Longer unknown names aren't compared with the known ones: the time for that grows with the square of
/// their length.
const COMPARED_LEN_MAX: usize = 256;

/// The known name that looks most like an unknown one, if any does.
pub(super) fn most_similar(unknown: &str, known: impl Iterator<Item = String>) -> Option<String> {
    if unknown.len() > COMPARED_LEN_MAX {
        return None;
    }
    // Of two names that need as many corrections, the one that the unknown name goes on from is meant, not one that
    // ends in another way.
    let is_prefix = |known: &str| unknown.starts_with(known);
    known
        .filter(|known| strsim::normalized_damerau_levenshtein(unknown, known) >= SIMILARITY_MIN)
        .min_by_key(|known| (strsim::damerau_levenshtein(unknown, known), !is_prefix(known)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_with_the_smallest_edit_distance_wins() {
        let known = ["token.hmac_secret_file", "token.hmac_secret", "api.keys", "api.keys_file"];
        for (unknown, expected) in [
            ("token.hmac_secret_key", Some("token.hmac_secret")),
            ("token.hmac_secret_fil", Some("token.hmac_secret_file")),
            ("token.hmac_secrt", Some("token.hmac_secret")),
            ("api.key", Some("api.keys")),
            ("api.keys_fle", Some("api.keys_file")),
            ("zebra", None),
        ] {
            let found = most_similar(unknown, known.iter().map(|name| (*name).to_owned()));
            assert_eq!(found.as_deref(), expected, "{unknown}");
        }
    }
}
