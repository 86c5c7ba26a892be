//! `orbweb secret`: generates a cluster secret.
use std::io::Write;
use std::process::ExitCode;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::cli::CommandResult;

/// The length of a secret: twice the minimum that links require.
const SECRET_BYTES: usize = 32;

pub(super) fn secret(out: &mut dyn Write) -> CommandResult {
    writeln!(out, "{}", generate_secret()?)?;
    Ok(ExitCode::SUCCESS)
}

/// Returns 32 random bytes in base64.
pub(super) fn generate_secret() -> anyhow::Result<String> {
    let mut bytes = [0; SECRET_BYTES];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.ok().context("the system's random number generator failed")?;
    Ok(STANDARD.encode(bytes))
}
