//! Finds the Gateways of an application: in a start script and the others next to it, in webman's `process.php`, or in
//! ThinkPHP's `gateway_worker.php`.
use std::path::{Path, PathBuf};

use super::lookup::Application;
use super::thinkphp;
use crate::draft::Draft;
use crate::formats::php::script::{self, Class, Object};
use crate::formats::php::{self, Lookup};
use crate::keys::{OldKeys, OldSetting};
use crate::source_file::SourceFile;
use crate::values::{EnvVars, is_disabled};

const GATEWAY: Class = Class { suffix: "Gateway", parameters: &["listen", "context"] };
/// Where webman has the properties of a process.
const PROPERTIES_PREFIX: &str = "constructor.config.";
/// Maximum number of further start scripts that are read.
const SCRIPTS_MAX: usize = 64;

const SUBCLASS: &str =
    "its class isn't GatewayWorker's own, and nodes run none of its code: check what it changes";
const CONDITIONAL: &str = "it is created under a condition or in a loop, and was imported once: check that the new file has the right listeners";
pub(super) const CHECK_LISTENERS: &str = "check that the new file has the right listeners";

/// One Gateway. Its keys are the names of its properties, `listen` and `context.…`.
pub(super) struct Gateway {
    /// Identifies it in notes.
    pub(super) name: String,
    pub(super) keys: OldKeys,
}

impl Gateway {
    /// Reads a property, unless it is empty. Adds a note if it comes from a variable that isn't set here.
    pub(super) fn given(&self, key: &str, draft: &mut Draft) -> Option<&OldSetting> {
        let setting = self.keys.get(key)?;
        let is_unset = setting.value.is_null() || key == "secretKey" && setting.value == "";
        if is_unset && !setting.name.ends_with(key) {
            let reason =
                format!("it isn't set here, so `{key}` was left out: import again where it is set");
            draft.note_breaking(&setting.name, &reason);
        }
        self.keys.given(key)
    }
}

/// Whether PHP code creates a Gateway.
pub(crate) fn is_start_script(text: &str) -> Result<bool, String> {
    script::creates(text, &GATEWAY)
}

/// Whether a list of webman's processes has a Gateway.
pub(crate) fn has_gateway_process(keys: &OldKeys) -> bool {
    gateway_processes(keys).next().is_some()
}

/// The name of a class without its namespace.
pub(super) fn short_name(class: &str) -> &str {
    class.rsplit('\\').next().unwrap_or(class)
}

pub(super) fn read(
    file: &SourceFile,
    environment: &EnvVars,
    draft: &mut Draft,
) -> Result<Vec<Gateway>, String> {
    let dir = std::fs::canonicalize(file.dir.join(".")).unwrap_or_else(|_| file.dir.clone());
    let is_script = is_start_script(&file.text)?;
    let is_thinkphp = !is_script && !has_gateway_process(&php::parse(&file.text, &|_, _| None)?);
    let application = Application::around(&dir, is_thinkphp, environment)?;
    let lookup = |function, name: &str| application.look_up(function, name);

    if is_thinkphp {
        return Ok(vec![thinkphp::gateway(&php::parse(&file.text, &lookup)?, draft)]);
    }
    if !is_script {
        return Ok(of_processes(&php::parse(&file.text, &lookup)?, draft));
    }

    let objects = script::objects(&file.text, &dir, &GATEWAY, &lookup)?;
    let mut gateways = of_objects(objects, "", draft);
    for path in other_scripts(&file.name, &dir) {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        match other_objects(&path, &dir, &lookup) {
            Ok(objects) => gateways.extend(of_objects(objects, &format!("{name}: "), draft)),
            Err(error) => {
                draft.note_breaking(&name, &format!("its Gateways were left out: {error}"))
            }
        }
    }
    Ok(gateways)
}

/// GatewayWorker's `start.php` loads all files whose names begin with `start`.
fn other_scripts(name: &str, dir: &Path) -> Vec<PathBuf> {
    let is_start = |name: &str| name.starts_with("start") && name.ends_with(".php");
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten().filter(|_| is_start(name));
    let others =
        entries.filter(|it| it.file_name().to_str().is_some_and(|it| it != name && is_start(it)));
    let mut paths: Vec<_> = others.map(|it| it.path()).filter(|it| it.is_file()).collect();
    paths.sort();
    paths.truncate(SCRIPTS_MAX);
    paths
}

fn other_objects(path: &Path, dir: &Path, lookup: Lookup<'_>) -> Result<Vec<Object>, String> {
    let text = SourceFile::read(path)?.text;
    match is_start_script(&text)? {
        true => script::objects(&text, dir, &GATEWAY, lookup),
        false => Ok(Vec::new()),
    }
}

/// `file` is what the names in notes begin with.
fn of_objects(objects: Vec<Object>, file: &str, draft: &mut Draft) -> Vec<Gateway> {
    let gateway = |object: Object| {
        let name = format!("{file}the Gateway in line {}", object.line);
        note_subclass(&name, &object.class, draft);
        if object.is_conditional {
            draft.note_breaking(&name, CONDITIONAL);
        }
        if let Some(line) = object.exposed_in_line {
            let reason = format!(
                "the code in line {line} may set its properties, such as `secretKey`, and the import runs no PHP: add them to the new file"
            );
            draft.note_breaking(&name, &reason);
        }

        let mut keys = OldKeys::default();
        for setting in object.keys.iter() {
            let own_name = match &*setting.key {
                _ if setting.name != setting.key => setting.name.clone(),
                "listen" => name.clone(),
                key => format!("{file}{}->{key}", object.name),
            };
            keys.set(OldSetting { name: own_name, ..setting.clone() });
        }
        Gateway { name, keys }
    };
    objects.into_iter().map(gateway).collect()
}

/// The name and the class of each process that is a Gateway.
fn gateway_processes(keys: &OldKeys) -> impl Iterator<Item = (&str, &str)> {
    let handlers =
        keys.iter().filter_map(|it| Some((it.key.strip_suffix(".handler")?, it.value.as_str()?)));
    handlers.filter(|(_, class)| class.ends_with(GATEWAY.suffix))
}

fn of_processes(all: &OldKeys, draft: &mut Draft) -> Vec<Gateway> {
    // A process that PHP computes may be a Gateway, too.
    for setting in all.iter().filter(|it| !it.key.contains('.') || it.key.ends_with(".handler")) {
        draft.note_if_unknown(setting, CHECK_LISTENERS);
    }

    let mut gateways = Vec::new();
    for (process, class) in gateway_processes(all) {
        let (name, mut keys) = (format!("the process {process}"), OldKeys::default());
        for (key, setting) in all.section(process) {
            let key = key.strip_prefix(PROPERTIES_PREFIX).unwrap_or(key).to_owned();
            keys.set(OldSetting { key, ..setting.clone() });
        }
        if keys.get("enable").is_some_and(|enable| is_disabled(&enable.value)) {
            draft.note(&name, "left out, because it is disabled", false);
            continue;
        }
        if let Some(enable) = keys.get("enable") {
            draft.note_if_unknown(enable, CHECK_LISTENERS);
        }
        note_subclass(&name, class, draft);
        gateways.push(Gateway { name, keys });
    }
    gateways
}

fn note_subclass(name: &str, class: &str, draft: &mut Draft) {
    if !short_name(class).eq_ignore_ascii_case(GATEWAY.suffix) {
        draft.note_breaking(name, SUBCLASS);
    }
}
