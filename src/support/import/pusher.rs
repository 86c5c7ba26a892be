//! Imports the servers that speak Pusher's protocol, one module each. `app` builds the `[[pusher.apps]]` tables, and
//! `laravel` reads the variables of an application.
mod app;
pub(crate) mod hosted;
pub(crate) mod laravel;
pub(crate) mod reverb;
pub(crate) mod sockudo;
pub(crate) mod soketi;
pub(crate) mod webman;

use crate::draft::Draft;
use crate::keys::OldSetting;

const PATH_PREFIX: &str = "pusher.path_prefix";
const CLIENT_RATE_LIMIT: &str = "Orbweb has no such limit per connection of an app: `client.commands_per_second` limits each connection of any app, and `publications_per_second` of the app's namespace all its clients on one node";
const ENCRYPTED_KEY: &str = "nodes read only unencrypted keys: decrypt the file with `openssl pkey`, and name the result in `client.tls.key`";
const NO_CLIENT_CA: &str = "nodes read no CA file and request no client certificates: append intermediate certificates to `client.tls.cert`, and verify clients in a proxy";
const NAME_LENGTH: &str = "a channel name has at most 254 bytes, including the app's namespace";
const NO_MEMBER_LIMIT: &str = "the number of members of a presence channel isn't limited";
const NO_BACKEND_RATE_LIMIT: &str = "backend requests aren't rate-limited";
const NO_LAMBDA: &str =
    "Orbweb calls no Lambda functions: give yours a function URL, and add it as a webhook";
const SIGN_IN_OPTIONAL: &str =
    "clients that don't sign in stay connected, and may subscribe to public channels";

fn import_path_prefix(setting: &OldSetting, draft: &mut Draft) {
    let prefix = (!setting.value.is_null()).then(|| draft.read_string(PATH_PREFIX, setting));
    let prefix = prefix.flatten().unwrap_or_default();
    let prefix = prefix.trim().trim_matches('/');
    if !prefix.is_empty() {
        draft.set(PATH_PREFIX, format!("/{prefix}").into(), &setting.name);
    }
}
