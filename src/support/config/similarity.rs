//! Finds the known name that is closest to a misspelled one, by edit distance.

/// Names below this similarity (0 to 1) aren't suggested.
const SIMILARITY_MIN: f64 = 0.6;
/// Longer unknown names aren't compared: the comparison takes quadratic time.
const COMPARED_LEN_MAX: usize = 256;

/// The known name that is most similar to an unknown one, if any is similar enough.
pub(super) fn most_similar(unknown: &str, known: impl Iterator<Item = String>) -> Option<String> {
    if unknown.len() > COMPARED_LEN_MAX {
        return None;
    }
    // At equal edit distance, prefer a name that is a prefix of the unknown name.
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
