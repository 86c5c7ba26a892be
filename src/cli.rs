//! The command-line interface, with one file per subcommand. It parses arguments, validates them and prints results. It
//! queries nodes over HTTP.
use std::ffi::OsString;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};

use orbweb_config::{ConfigError, ProcessEnv};
use orbweb_runtime::log;
use orbweb_runtime::nonblocking_writer::{LineWriter, NonBlockingWriter};
use orbweb_runtime::sanitize::SanitizingWriter;
use orbweb_storage::DataDirError;

mod backup;
mod config;
mod data;
mod demo;
mod doctor;
mod drain;
mod flags;
mod forget;
mod give_up_values;
mod help;
mod layout;
mod man_and_completions;
mod members;
mod owner;
mod publish;
mod recover;
mod redis_check;
mod redis_connection;
mod redis_copy;
mod reload;
mod restore;
mod secret;
mod serve;
mod status;
mod table;
mod tail;
mod target;
#[cfg(test)]
mod tests;
mod tls;
mod token;
mod top;

/// The exit code of a command that ran to completion, or its error.
type CommandResult = anyhow::Result<ExitCode>;
/// The exit code for an invalid configuration or invalid arguments.
const EXIT_USAGE: u8 = 2;
/// How long a server command (`serve`, `demo`) waits, once, for its output to be written.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);

/// Orbweb: a realtime messaging server whose nodes form a cluster without a broker.
#[derive(Parser, Debug)]
#[command(name = "orbweb", version, args_conflicts_with_subcommands = true)]
#[command(help_template = help::template())]
struct Cli {
    #[command(subcommand)]
    command: Option<CliCommand>,
    #[command(flatten)]
    serve: flags::ServeFlags,
}

#[derive(Subcommand, Debug)]
enum CliCommand {
    /// Run a node (the default command)
    Serve(Box<flags::ServeFlags>),
    /// Make a node on this machine reload its configuration; exit code 0 = all of it applies
    Reload(reload::ReloadFlags),
    /// Generate a cluster secret
    Secret,
    /// Create a user token for testing, or check a token
    Token(token::TokenFlags),
    /// Create, import, check or show the configuration
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Inspect a node's data directory, or detach a copy of it
    #[command(subcommand)]
    Data(data::DataCommand),
    /// Show the nodes of a cluster; exit code 0 = the queried node is ready
    Status(status::StatusFlags),
    /// Watch the nodes, busiest channels and slowest clients of a cluster
    Top(top::TopFlags),
    /// Make a node leave its cluster, and wait until it has left; exit code 0 = other nodes took over all its slots
    Drain(drain::DrainFlags),
    /// List the members that quorums count, and what waits for whom; exit code 0 = the cluster has a quorum
    Members(members::MembersFlags),
    /// Remove a missing node that is gone for good
    Forget(forget::ForgetFlags),
    /// Resume with the live nodes, after too many others are gone for good; says what may be lost, and asks
    Recover(recover::RecoverFlags),
    /// Let slots that wait for missing replicas resume without their latest values
    GiveUpValues(give_up_values::GiveUpFlags),
    /// Show or change which Redis keys are sharded
    Layout(layout::LayoutFlags),
    /// Write the streams, users, values and jobs of a running cluster into a file or a pipe
    Backup(backup::BackupFlags),
    /// Load a backup into a running cluster, or verify the file
    Restore(restore::RestoreFlags),
    /// Show which node owns a user or channel
    Owner(owner::OwnerFlags),
    /// Find problems in the configuration and the cluster, and suggest remedies; exit code 0 = none found
    Doctor(doctor::DoctorFlags),
    /// Publish a message to a channel
    Publish(publish::PublishFlags),
    /// Print the publications of a channel until interrupted
    Tail(tail::TailFlags),
    /// Check whether Orbweb supports the commands and settings of your existing Redis; exit code 0 = it does
    RedisCheck(redis_check::RedisCheckFlags),
    /// Copy the keys of a running Redis to a cluster, with their TTLs; exit code 0 = no key was left out
    RedisCopy(redis_copy::RedisCopyFlags),
    /// Run a small cluster on this machine, with a demo page
    Demo(demo::DemoFlags),
    /// Print a shell completion script
    Completions(man_and_completions::CompletionFlags),
    /// Print the man page
    Man,
}

/// Runs the command that the arguments specify.
pub fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let cli = match Cli::try_parse_from(args) {
        Ok(cli) => cli,
        Err(error) => {
            // clap also returns help and version as errors, and prints them to standard output. If that is closed,
            // nobody is reading them.
            let _ = error.print();
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(EXIT_USAGE));
        }
    };
    let result = open_stdout(&cli).and_then(|out| {
        let mut out = SanitizingWriter::new(out);
        let result = execute(cli, &ProcessEnv::current(), &mut out);
        // The reader may have closed the pipe.
        let _ = out.flush();
        result
    });
    let code = result.unwrap_or_else(|error| report_error(&error));
    log::flush();
    code
}

/// Opens standard output. For server commands it is non-blocking, so that they keep running if nobody reads it.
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
        Some(CliCommand::Reload(flags)) => reload::reload(&flags, out),
        Some(CliCommand::Secret) => secret::secret(out),
        Some(CliCommand::Token(flags)) => token::token(&flags, env, out),
        Some(CliCommand::Config(command)) => config::config(&command, env, out),
        Some(CliCommand::Data(command)) => data::data(&command, out),
        Some(CliCommand::Status(flags)) => status::status(&flags, env, out),
        Some(CliCommand::Top(flags)) => top::top(&flags, env, out),
        Some(CliCommand::Drain(flags)) => drain::drain(&flags, env, out),
        Some(CliCommand::Forget(flags)) => forget::forget(&flags, env, out),
        Some(CliCommand::Members(flags)) => members::members(&flags, env, out),
        Some(CliCommand::Recover(flags)) => recover::recover(&flags, env, out),
        Some(CliCommand::Layout(flags)) => layout::layout(&flags, env, out),
        Some(CliCommand::GiveUpValues(flags)) => give_up_values::give_up_values(&flags, env, out),
        Some(CliCommand::Backup(flags)) => backup::backup(&flags, env, out),
        Some(CliCommand::Restore(flags)) => restore::restore(&flags, env, out),
        Some(CliCommand::Owner(flags)) => owner::owner(&flags, env, out),
        Some(CliCommand::Doctor(flags)) => doctor::doctor(&flags, env, out),
        Some(CliCommand::Publish(flags)) => publish::publish(&flags, env, out),
        Some(CliCommand::Tail(flags)) => tail::tail(&flags, env, out),
        Some(CliCommand::RedisCheck(flags)) => redis_check::redis_check(&flags, env, out),
        Some(CliCommand::RedisCopy(flags)) => redis_copy::redis_copy(&flags, env, out),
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
    // The usage exit code keeps a service manager from restarting a node that would fail again.
    let is_permanent = error.downcast_ref::<DataDirError>().is_some_and(DataDirError::is_permanent);
    match error.downcast_ref::<ConfigError>() {
        None if !is_permanent => ExitCode::FAILURE,
        _ => ExitCode::from(EXIT_USAGE),
    }
}
