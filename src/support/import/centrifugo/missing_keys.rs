//! Warns that no client or backend could authenticate, because the file has no keys. Keys are often in environment
//! variables that are set elsewhere.
use super::legacy::SUBSCRIBE_NOT_ALLOWED;
use super::old_config::OldConfig;
use crate::draft::Draft;
use crate::values::is_disabled;

/// Settings that let clients connect.
const CLIENT_AUTH_SETTINGS: [&str; 5] = [
    "client.allow_anonymous",
    "client.connect_hook",
    "token.hmac_secret",
    "token.jwks_url",
    "token.keys",
];

pub(super) fn note(source: &OldConfig, draft: &mut Draft) {
    let is_enabled =
        |key: &str| source.get(key).is_some_and(|setting| !is_disabled(&setting.value));
    let has = |keys: &[&str]| keys.iter().any(|key| draft.assignments.contains_key(*key));
    let names = match source.version {
        5 => ["token_hmac_secret_key", "api_key"],
        _ => ["client.token.hmac_secret_key", "http_api.key"],
    };
    let no_client = !has(&CLIENT_AUTH_SETTINGS) && !is_enabled("client.insecure");
    let no_backend =
        !has(&["api.keys"]) && !is_enabled("http_api.disabled") && !is_enabled("http_api.insecure");
    for (name, missing, (consequence, key)) in [
        (names[0], no_client, ("no client can connect", "token.hmac_secret")),
        (names[1], no_backend, ("no backend can call the server API", "api.keys")),
    ] {
        let variable = format!("CENTRIFUGO_{}", name.replace('.', "_").to_ascii_uppercase());
        let mut noted_keys = draft.notes.iter().flat_map(|note| &note.names);
        if missing && !noted_keys.any(|it| it == name || *it == variable) {
            draft.note_breaking(name, &format!(
                "{consequence}, because the key is missing: set `{key}` in the new file, or import again where the variable {variable} is set"
            ));
        }
    }
    let grants_subscribe = |key: &String| {
        ["allow_subscribe_for_client", "subscribe_hook"].iter().any(|it| key.ends_with(it))
    };
    if source.version == 5 && !draft.assignments.keys().any(grants_subscribe) {
        draft.note(
            "who may subscribe",
            &format!("`allow_subscribe_for_client` is {SUBSCRIBE_NOT_ALLOWED}"),
            false,
        );
    }
}
