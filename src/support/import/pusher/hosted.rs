//! Imports the `PUSHER_*` variables of an application. The service's own settings aren't in the file.
use super::app::{App, add_apps};
use super::laravel;
use crate::draft::Draft;
use crate::equivalent::Equivalent::{Differs, NotNeeded};
use crate::equivalent::Equivalents;
use crate::listen::{self, AdminEndpoints};
use crate::server::Server;
use crate::source_file::SourceFile;
use crate::values::EnvVars;

const POINT_TO_NODES: &str =
    "point it to the nodes, which listen on 127.0.0.1:8000 unless you set `listen`";
const NOT_IN_FILE: &str = "they are in Pusher's dashboard or in your server's own file, so client events and webhooks are off, as by default there: if you use them, set `client_events` and `webhooks` of the app";

const EQUIVALENTS: Equivalents = &[
    ("PUSHER_APP_CLUSTER", NotNeeded),
    ("PUSHER_HOST", Differs(POINT_TO_NODES)),
    ("PUSHER_PORT", Differs(POINT_TO_NODES)),
    ("PUSHER_SCHEME", Differs(POINT_TO_NODES)),
];

pub(crate) fn import(
    file: &SourceFile,
    environment: &EnvVars,
    draft: &mut Draft,
) -> Result<(), String> {
    let prefix = Server::Pusher.prefix();
    let keys = laravel::keys(&laravel::read(&file.text, prefix, environment)?, prefix);
    let mut app = App::default();
    for field in ["id", "key", "secret"] {
        let name = format!("PUSHER_APP_{}", field.to_ascii_uppercase());
        app.import_credential(field, &keys, &name, draft);
    }
    add_apps(vec![app], None, draft);
    listen::limit_admin_endpoints(&AdminEndpoints::default(), draft);
    draft.note_breaking("the app's other settings", NOT_IN_FILE);
    draft.note("PUSHER_HOST", POINT_TO_NODES, false);
    keys.close(EQUIVALENTS, draft);
    Ok(())
}
