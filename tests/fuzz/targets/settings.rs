//! Fuzzes configuration loading. An input is a configuration file, with variables (`ORBWEB_…=…`) and flags (`--…=…`) on
//! separate lines.
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::fs;

use orbweb_config::layers::Flag;
use orbweb_config::secret::MASK;
use orbweb_config::{Config, ConfigError, Layers, Problem, ProcessEnv};
use tempfile::NamedTempFile;

use super::{outcome, seeds::string_literals};

thread_local! {
    static FILE: LazyCell<NamedTempFile> =
        LazyCell::new(|| NamedTempFile::new().expect("a temporary file"));
}

/// How many bytes of an input are used. Real configuration files are short, and each unknown key is compared with all
/// known keys.
const FILE_BYTES_MAX: usize = 4 << 10;

pub(crate) fn run(input: &[u8]) -> u64 {
    let text = String::from_utf8_lossy(&input[..input.len().min(FILE_BYTES_MAX)]);
    let (mut file, mut flags, mut host) = (String::new(), vec![], ProcessEnv::default());
    for line in text.split_inclusive('\n') {
        let pair = line.trim_end().split_once('=');
        match pair.map(|(name, value)| (name.to_owned(), value.to_owned())) {
            Some((name, value)) if name.starts_with("ORBWEB_") && name != "ORBWEB_CONFIG" => {
                host.environment.insert(name, value);
            }
            Some((flag, value)) if flag.starts_with("--") => {
                let key = flag.trim_start_matches('-').to_owned();
                flags.push(Flag { key, flag, value });
            }
            _ => file.push_str(line),
        }
    }
    match load(&file, flags, &host) {
        Ok(config) => {
            check_round_trip(&config);
            outcome(config.origins.keys().collect::<Vec<_>>())
        }
        Err(error) => {
            assert!(!error.to_string().trim().is_empty(), "refused without a reason");
            outcome(causes(&error))
        }
    }
}

fn load(file: &str, flags: Vec<Flag>, host: &ProcessEnv) -> Result<Config, ConfigError> {
    FILE.with(|path| {
        fs::write(path.path(), file).expect("a writable file");
        Config::load(&Layers { file: Some(path.path().to_owned()), flags }, host)
    })
}

/// `config show` prints a file that gives the same settings, unless it masks secrets.
fn check_round_trip(config: &Config) {
    let shown = config.to_toml();
    if shown.contains(MASK) {
        return;
    }
    let reloaded = load(&shown, vec![], &ProcessEnv::default());
    let reloaded = reloaded.unwrap_or_else(|error| {
        panic!("{error}\nwas reported for this output of `config show`:\n{shown}")
    });
    let without_origins = |config: Config| Config { origins: BTreeMap::new(), ..config };
    assert_eq!(without_origins(reloaded), without_origins(config.clone()), "shown as\n{shown}");
}

fn causes(error: &ConfigError) -> Vec<String> {
    match error {
        ConfigError::Invalid(problems) => problems
            .iter()
            .map(|problem| match problem {
                Problem::InvalidValue { key, .. } => key.clone(),
                other => format!("{:?}", std::mem::discriminant(other)),
            })
            .take(4)
            .collect(),
        other => vec![format!("{:?}", std::mem::discriminant(other))],
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let shown = Config::default().to_toml().into_bytes();
    let pairs = string_literals(|text| text.contains(" = ") || text.starts_with("ORBWEB_"));
    let layers = b"copies = 3\nORBWEB_COPIES=4\n--copies=5\n--join=a,b:1\nORBWEB_SECRET=c2VjcmV0";
    [vec![shown, layers.to_vec()], pairs].concat()
}
