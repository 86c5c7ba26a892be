//! The command line: one file for each subcommand. It parses, checks and prints; it asks nodes over HTTP.
use std::ffi::OsString;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};

use crate::config::{ConfigError, ProcessEnv};
use crate::data_dir::DataDirError;
use crate::log;
use crate::nonblocking_writer::{LineWriter, NonBlockingWriter};
use crate::sanitize::SanitizingWriter;

mod cluster_problems;
mod config;
mod data;
mod demo;
mod doctor;
mod drain;
mod flags;
mod give_up_values;
mod man_and_completions;
mod owner;
mod publish;
mod redis_check;
mod secret;
mod serve;
mod status;
mod tail;
mod target;
#[cfg(test)]
mod tests;
mod tls;
mod token;
mod top;

/// The exit code of a command that has done its work, or why it couldn't.
type CommandResult = anyhow::Result<ExitCode>;
/// Exit code for a wrong configuration, as for wrong arguments.
const EXIT_USAGE: u8 = 2;
/// How long a command that serves others waits until its output is written, once.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);

/// Orbweb: a self-coordinating mesh of realtime messaging nodes.
#[derive(Parser, Debug)]
#[command(name = "orbweb", version, args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    command: Option<CliCommand>,
    #[command(flatten)]
    serve: flags::ServeFlags,
}

#[derive(Subcommand, Debug)]
enum CliCommand {
    /// Run a node (the same as no command at all)
    Serve(Box<flags::ServeFlags>),
    /// Make a secret for a cluster
    Secret,
    /// Make a token for a user, for trying out, or check one
    Token(token::TokenFlags),
    /// Check or show the configuration
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Look at what a node keeps on its disk
    #[command(subcommand)]
    Data(data::DataCommand),
    /// Show the nodes of a cluster; exit code 0 = the node asked is ready
    Status(status::StatusFlags),
    /// Watch the nodes, busiest channels and slowest clients of a cluster
    Top(top::TopFlags),
    /// Make a node leave its cluster, and wait until it is gone; exit code 0 = others took over all it had
    Drain(drain::DrainFlags),
    /// Let slots that wait for missing replicas go on without their latest values
    GiveUpValues(give_up_values::GiveUpFlags),
    /// Show which node owns a user or channel
    Owner(owner::OwnerFlags),
    /// Find faults in the configuration and the cluster, and say what to do; exit code 0 = none found
    Doctor(doctor::DoctorFlags),
    /// Publish a message to a channel
    Publish(publish::PublishFlags),
    /// Print what is published to a channel, until it is stopped
    Tail(tail::TailFlags),
    /// Say whether nodes serve all commands that your present Redis gets; exit code 0 = they do
    RedisCheck(redis_check::RedisCheckFlags),
    /// Run a cluster of some nodes on this machine, with a page to try it
    Demo(demo::DemoFlags),
    /// Print the completions for a shell
    Completions(man_and_completions::CompletionFlags),
    /// Print the man page
    Man,
}

/// Runs the command that the arguments name.
pub fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let cli = match Cli::try_parse_from(args) {
        Ok(cli) => cli,
        Err(error) => {
            // Help and version also come as errors, and are printed to standard output. If that is
            // closed, nobody reads them.
            let _ = error.print();
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(EXIT_USAGE));
        }
    };
    let result = open_stdout(&cli).and_then(|out| {
        let mut out = SanitizingWriter::new(out);
        let result = execute(cli, &ProcessEnv::current(), &mut out);
        // Its reader may be gone.
        let _ = out.flush();
        result
    });
    let code = result.unwrap_or_else(|error| report_error(&error));
    log::flush();
    code
}

/// Standard output. The commands that serve others go on if nobody reads it.
fn open_stdout(cli: &Cli) -> anyhow::Result<Box<dyn Write>> {
    if !matches!(cli.command, None | Some(CliCommand::Serve(_) | CliCommand::Demo(_))) {
        return Ok(Box::new(io::stdout()));
    }
    log::stderr_writer()?;
    let lost_lines_notice = |lost| format!("({lost} lines couldn't be written)\n").into_bytes();
    let writer = NonBlockingWriter::new(io::stdout(), "output", Box::new(lost_lines_notice))?;
    Ok(Box::new(LineWriter::new(writer, OUTPUT_TIMEOUT)))
}

fn execute(cli: Cli, env: &ProcessEnv, out: &mut dyn Write) -> CommandResult {
    match cli.command {
        None => serve::serve(&cli.serve, env, out),
        Some(CliCommand::Serve(flags)) => serve::serve(&flags, env, out),
        Some(CliCommand::Secret) => secret::secret(out),
        Some(CliCommand::Token(flags)) => token::token(&flags, env, out),
        Some(CliCommand::Config(command)) => config::config(&command, env, out),
        Some(CliCommand::Data(command)) => data::data(&command, out),
        Some(CliCommand::Status(flags)) => status::status(&flags, env, out),
        Some(CliCommand::Top(flags)) => top::top(&flags, env, out),
        Some(CliCommand::Drain(flags)) => drain::drain(&flags, env, out),
        Some(CliCommand::GiveUpValues(flags)) => give_up_values::give_up_values(&flags, env, out),
        Some(CliCommand::Owner(flags)) => owner::owner(&flags, env, out),
        Some(CliCommand::Doctor(flags)) => doctor::doctor(&flags, env, out),
        Some(CliCommand::Publish(flags)) => publish::publish(&flags, env, out),
        Some(CliCommand::Tail(flags)) => tail::tail(&flags, env, out),
        Some(CliCommand::RedisCheck(flags)) => redis_check::redis_check(&flags, env, out),
        Some(CliCommand::Demo(flags)) => demo::demo(&flags, out),
        Some(CliCommand::Completions(flags)) => man_and_completions::completions(&flags, out),
        Some(CliCommand::Man) => man_and_completions::man(out),
    }
}

fn report_error(error: &anyhow::Error) -> ExitCode {
    let io = error.downcast_ref::<io::Error>();
    if io.is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe) {
        // The program that read our output has closed it, as `head` does.
        return ExitCode::SUCCESS;
    }
    let mut text = Vec::new();
    write!(SanitizingWriter::new(&mut text), "orbweb: {error:#}")
        .expect("writing to memory never fails");
    log::print_stderr(&String::from_utf8_lossy(&text));
    // A service manager doesn't start a node again that would fail again.
    let is_permanent = error.downcast_ref::<DataDirError>().is_some_and(DataDirError::is_permanent);
    match error.downcast_ref::<ConfigError>() {
        None if !is_permanent => ExitCode::FAILURE,
        _ => ExitCode::from(EXIT_USAGE),
    }
}
