//! `orbweb config import`: converts the configuration of another server, and reports the settings that have no equivalent.
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use super::credentials;
use super::new::create_private_file;
use crate::cli::CommandResult;
use crate::cli::secret::generate_secret;
use orbweb_config::{ConfigError, ProcessEnv, import};
use orbweb_runtime::sanitize::single_line;

/// The exit code if the new file is missing something that clients or backends will notice.
const EXIT_INCOMPLETE: u8 = 3;
/// How many of the keys that need no equivalent share a line.
const NAMES_PER_LINE: usize = 4;

/// Writes the new file to `file` or to `out`, and the notes to `err`.
pub(super) fn import(
    from: &Path,
    file: Option<&Path>,
    env: &ProcessEnv,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> CommandResult {
    let imported = import::import(from, &generate_secret()?, &env.environment)?;
    match file {
        Some(path) => create_private_file(path, &imported.text)?,
        None => out.write_all(imported.text.as_bytes())?,
    }
    let (missing, different): (Vec<_>, Vec<_>) =
        imported.notes.iter().partition(|note| note.breaking);
    for (title, notes) in [("Missing", &missing), ("Different", &different)] {
        if !notes.is_empty() {
            writeln!(err, "{title}:")?;
        }
        for note in notes {
            writeln!(err, "- {}", single_line(&note.to_string()))?;
        }
    }
    if !imported.unneeded.is_empty() {
        writeln!(err, "Not needed:")?;
        for names in imported.unneeded.chunks(NAMES_PER_LINE) {
            writeln!(err, "- {}", single_line(&names.join(", ")))?;
        }
    }
    // The same warnings as in `config check`.
    if let Some(config) = &imported.config {
        let as_warning = |error: ConfigError| vec![error.to_string()];
        let credential_warnings = credentials::check(config).unwrap_or_else(as_warning);
        for warning in config.warnings().iter().chain(&credential_warnings) {
            writeln!(err, "warning: {}", single_line(warning))?;
        }
    }
    if let Some(path) = file.map(Path::display) {
        writeln!(out, "Wrote {path}. Only you can read it.")?;
        writeln!(out, "Check it:      orbweb config check {path}")?;
        writeln!(out, "Start a node:  orbweb serve --config {path}")?;
    }
    Ok(if missing.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_INCOMPLETE) })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use tempfile::TempDir;

    use super::*;

    fn text(bytes: Vec<u8>) -> String {
        String::from_utf8(bytes).expect("text")
    }

    #[test]
    fn the_exit_code_shows_whether_something_is_missing() {
        let dir = TempDir::new().expect("a directory");
        let old = dir.path().join("config.json");
        for (settings, code, expected) in [
            ("", ExitCode::SUCCESS, ""),
            (r#""health": true"#, ExitCode::SUCCESS, "Different:\n- health: "),
            (r#""redis_db": 1"#, ExitCode::SUCCESS, "Not needed:\n- redis_db\n"),
            (r#""client_insecure": true"#, ExitCode::from(3), "Missing:\n- client_insecure: "),
            (
                r#""allowed_origins": ["a.org"]"#,
                ExitCode::SUCCESS,
                "warning: `client.allowed_origins`",
            ),
        ] {
            let keys = r#""address": "127.0.0.1", "allow_subscribe_for_client": true, "api_key": "9a8b7c6d5e4f3a2b1c0d",
                "token_hmac_secret_key": "0f3f5a2c9d7b4e61a8c0d2e4f6a8b0c20f3f5a2c9d7b4e61a8c0d2e4f6a8b0c2""#;
            let settings =
                if settings.is_empty() { keys.to_owned() } else { format!("{keys}, {settings}") };
            fs::write(&old, format!("{{{settings}}}")).expect("a writable directory");
            let (mut out, mut err) = (Vec::new(), Vec::new());
            let env = ProcessEnv::default();
            assert_eq!(import(&old, None, &env, &mut out, &mut err).expect("a valid file"), code);
            let (out, err) = (text(out), text(err));
            assert!(out.starts_with("# Generated from config.json"), "{out}");
            assert!(err.starts_with(expected) && err.is_empty() == expected.is_empty(), "{err}");
        }
    }

    #[test]
    fn a_new_file_is_private_and_never_overwrites_another() {
        let dir = TempDir::new().expect("a directory");
        let (old, new) = (dir.path().join("old.yaml"), dir.path().join("orbweb.toml"));
        fs::write(&old, "http_api: {key: 0123456789abcdef}").expect("a writable directory");
        let env = ProcessEnv::default();
        let run = || import(&old, Some(&new), &env, &mut Vec::new(), &mut Vec::new());
        run().expect("a valid file");
        assert_eq!(fs::metadata(&new).expect("a file").permissions().mode() & 0o777, 0o600);
        let error = run().expect_err("it exists").to_string();
        assert!(error.contains("orbweb.toml exists"), "{error}");
    }
}
