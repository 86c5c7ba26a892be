//! Detects which server a file configures. An application's files often mention several, such as one that it used before.
use crate::centrifugo::reads_variable;
use crate::deployment::starts;
use crate::draft::Draft;
use crate::formats::dotenv::{Dialect, EnvFile};
use crate::formats::php;
use crate::gatewayworker;
use crate::pusher::{sockudo, soketi};
use crate::source_file::SourceFile;
use crate::values::EnvVars;

const OTHER_PHP: &str = "it is neither Reverb's config/reverb.php, nor webman's config/plugin/webman/push/app.php, nor ThinkPHP's config/gateway_worker.php, nor a start script or process.php with a Gateway of GatewayWorker: import one of them, or the application's .env";

/// A server whose configuration can be imported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Server {
    Centrifugo,
    GatewayWorker,
    Reverb,
    Sockudo,
    Soketi,
    Pusher,
    Webman,
}
use Server::{Centrifugo, GatewayWorker, Pusher, Reverb, Sockudo, Soketi, Webman};

impl Server {
    /// Detects the server, and adds a note on the settings of other servers in the file.
    pub(crate) fn detect(
        file: &SourceFile,
        environment: &EnvVars,
        draft: &mut Draft,
    ) -> Result<Self, String> {
        let server = match () {
            () if file.is_php() => Self::of_php(file)?,
            () if file.is_env_file() => Self::of_env_file(file, environment, draft),
            () => Self::of_tree(file, draft),
        };
        draft.server = server.name().to_owned();
        Ok(server)
    }

    fn of_php(file: &SourceFile) -> Result<Self, String> {
        if file.text.trim().is_empty() {
            return Err("it is empty".to_owned());
        }
        if gatewayworker::is_start_script(&file.text)? {
            return Ok(GatewayWorker);
        }
        if !php::has_return(&file.text)? {
            return Err(OTHER_PHP.to_owned());
        }
        let keys = php::parse(&file.text, &|_, _| None)?;
        match () {
            () if gatewayworker::has_gateway_process(&keys) => Ok(GatewayWorker),
            () if gatewayworker::thinkphp::is_config(&file.name, &keys) => Ok(GatewayWorker),
            () if keys.has("app_key") => Ok(Webman),
            () if keys.iter().any(|setting| setting.key.starts_with("apps.")) => Ok(Reverb),
            () => Err(OTHER_PHP.to_owned()),
        }
    }

    /// Laravel's broadcast driver decides. Without one, the first server that has settings wins.
    fn of_env_file(file: &SourceFile, environment: &EnvVars, draft: &mut Draft) -> Self {
        let file = EnvFile::parse(&file.text, Dialect::Laravel, environment);
        let is_set = |name: &&str| file.variables.get(*name).is_none_or(|it| !it.is_empty());
        let names: Vec<&str> = file.names().filter(is_set).collect();
        let is_configured = |server: &Self| match server {
            Centrifugo => names.iter().any(|name| reads_variable(name)),
            Pusher => names.contains(&"PUSHER_APP_KEY"),
            _ => names.iter().any(|name| name.starts_with(server.prefix())),
        };
        let all = [Centrifugo, Reverb, Sockudo, Soketi, Pusher];
        let driver = ["BROADCAST_CONNECTION", "BROADCAST_DRIVER"].map(|it| file.variables.get(it));
        let driver = driver.into_iter().flatten().next().map(|it| it.to_ascii_lowercase());
        let of_driver: &[Self] = match driver.as_deref().unwrap_or_default() {
            "reverb" => &[Reverb],
            "soketi" => &[Soketi, Pusher, Reverb],
            "pusher" | "sockudo" => &[Sockudo, Soketi, Pusher, Reverb],
            other if other.starts_with("centrifug") => &[Centrifugo],
            _ => &[],
        };
        let chosen = of_driver.iter().copied().find(is_configured);
        let server = chosen.or_else(|| all.into_iter().find(is_configured)).unwrap_or(Centrifugo);
        // The applications of soketi and Sockudo use the variables of Pusher.
        let is_own =
            |it: &Self| *it == server || matches!((server, it), (Soketi | Sockudo, Pusher));
        for other in all.into_iter().filter(|it| !is_own(it)) {
            let is_ambiguous = chosen.is_none() && is_configured(&other);
            for name in names.iter().filter(|name| name.starts_with(other.prefix())) {
                draft.note(name, &server.left_out(), is_ambiguous);
            }
        }
        server
    }

    /// A file that can't be parsed is left to Centrifugo's importer, which reports why.
    fn of_tree(file: &SourceFile, draft: &mut Draft) -> Self {
        let Ok(tree) = file.tree(false, |_| false) else { return Centrifugo };
        if sockudo::is_config(&tree, &file.name) {
            return Sockudo;
        }
        if soketi::is_config(&tree, &file.name) {
            return Soketi;
        }
        let all = [Centrifugo, Soketi, Sockudo, Reverb];
        let mut started = all.into_iter().filter(|server| starts(&tree, server.name()));
        let mentioned = || all.into_iter().find(|server| file.text.contains(server.prefix()));
        // Sockudo's Helm chart has other keys than its server, and is recognized by its image.
        let by_image = || file.text.contains("sockudo/sockudo").then_some(Sockudo);
        let server = started.next().or_else(mentioned).or_else(by_image).unwrap_or(Centrifugo);
        for other in started {
            draft.note_breaking(&format!("the container of {}", other.name()), &server.left_out());
        }
        server
    }

    fn left_out(self) -> String {
        format!("left out, because the file was imported as the configuration of {}", self.name())
    }

    fn name(self) -> &'static str {
        match self {
            Centrifugo => "Centrifugo",
            GatewayWorker => "GatewayWorker",
            Reverb => "Reverb",
            Sockudo => "Sockudo",
            Soketi => "soketi",
            Pusher => "Pusher",
            Webman => "webman/push",
        }
    }

    /// What the names of the server's variables begin with.
    pub(crate) fn prefix(self) -> &'static str {
        match self {
            Centrifugo => "CENTRIFUGO_",
            GatewayWorker => "GATEWAY_",
            Reverb => "REVERB_",
            Sockudo => "SOCKUDO_",
            Soketi => "SOKETI_",
            Pusher => "PUSHER_",
            Webman => "WEBMAN_",
        }
    }
}
