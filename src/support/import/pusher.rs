//! Imports the servers that speak Pusher's protocol, one module each. `app` builds the `[[pusher.apps]]` tables, and
//! `laravel` reads the variables of an application.
mod app;
pub(crate) mod hosted;
mod laravel;
pub(crate) mod reverb;
pub(crate) mod soketi;
pub(crate) mod webman;

use crate::draft::Draft;
use crate::keys::OldSetting;

const PATH_PREFIX: &str = "pusher.path_prefix";
const CLIENT_RATE_LIMIT: &str = "Orbweb has no such limit per connection of an app: set `client.commands_per_second`, or `publications_per_second` of the app's namespace";
const ENCRYPTED_KEY: &str = "nodes read only unencrypted keys: decrypt the file with `openssl pkey`, and name the result in `client.tls.key`";
const NO_CLIENT_CA: &str = "nodes read no CA file and request no client certificates: append intermediate certificates to `client.tls.cert`, and verify clients in a proxy";

fn import_path_prefix(setting: &OldSetting, draft: &mut Draft) {
    let prefix = (!setting.value.is_null()).then(|| draft.read_string(PATH_PREFIX, setting));
    let prefix = prefix.flatten().unwrap_or_default();
    let prefix = prefix.trim().trim_matches('/');
    if !prefix.is_empty() {
        draft.set(PATH_PREFIX, format!("/{prefix}").into(), &setting.name);
    }
}
