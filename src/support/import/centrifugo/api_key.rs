//! Imports the key of the server API.
use super::old_config::OldConfig;
use crate::draft::Draft;
use crate::values::is_disabled;

pub(super) fn import(source: &OldConfig, draft: &mut Draft) {
    let disabled =
        source.get("http_api.disabled").is_some_and(|setting| !is_disabled(&setting.value));
    let setting = source.get("http_api.key").filter(|it| !disabled && !is_disabled(&it.value));
    let Some(setting) = setting else { return };
    let Some(key) = draft.read_secret("api.keys", setting) else { return };
    let key = toml::Value::from(key);
    match draft.schema.violated_rule("api.keys", &key) {
        None => draft.set("api.keys", vec![key].into(), &setting.name),
        Some(allowed) => draft.note_breaking(
            &setting.name,
            &format!("set `api.keys`, and give your backends the new key: it must be {allowed}"),
        ),
    }
}
