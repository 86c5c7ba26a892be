//! The command line: one file for each subcommand. It parses, checks and prints; it asks nodes over HTTP.
use std::ffi::OsString;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};

use crate::config::{ConfigError, Surroundings};
use crate::data_dir::DataDirError;
use crate::log;
use crate::outlet::{LineWriter, Outlet};
use crate::plain::Plain;

mod cluster_faults;
mod config;
mod data;
mod demo;
mod doctor;
mod drain;
mod flags;
mod give_up_values;
mod owner;
mod papers;
mod publish;
mod redis_check;
mod secret;
mod serve;
mod status;
mod tail;
mod target;
#[cfg(test)]
mod tests;
mod token;
mod top;
mod trust;

/// The exit code of a command that has done its work, or why it couldn't.
type Exit = anyhow::Result<ExitCode>;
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
    Completions(papers::CompletionFlags),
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
    let done = output(&cli).and_then(|out| {
        let mut out = Plain::new(out);
        let done = execute(cli, &Surroundings::here(), &mut out);
        // Its reader may be gone.
        let _ = out.flush();
        done
    });
    let code = done.unwrap_or_else(|error| fail(&error));
    log::finish();
    code
}

/// Standard output. The commands that serve others go on if nobody reads it.
fn output(cli: &Cli) -> anyhow::Result<Box<dyn Write>> {
    if !matches!(cli.command, None | Some(CliCommand::Serve(_) | CliCommand::Demo(_))) {
        return Ok(Box::new(io::stdout()));
    }
    log::open()?;
    let gap = |lost| format!("({lost} lines couldn't be written)\n").into_bytes();
    let outlet = Outlet::to(io::stdout(), "output", Box::new(gap))?;
    Ok(Box::new(LineWriter::new(outlet, OUTPUT_TIMEOUT)))
}

fn execute(cli: Cli, around: &Surroundings, out: &mut dyn Write) -> Exit {
    match cli.command {
        None => serve::serve(&cli.serve, around, out),
        Some(CliCommand::Serve(flags)) => serve::serve(&flags, around, out),
        Some(CliCommand::Secret) => secret::secret(out),
        Some(CliCommand::Token(flags)) => token::token(&flags, around, out),
        Some(CliCommand::Config(command)) => config::config(&command, around, out),
        Some(CliCommand::Data(command)) => data::data(&command, out),
        Some(CliCommand::Status(flags)) => status::status(&flags, around, out),
        Some(CliCommand::Top(flags)) => top::top(&flags, around, out),
        Some(CliCommand::Drain(flags)) => drain::drain(&flags, around, out),
        Some(CliCommand::GiveUpValues(flags)) => {
            give_up_values::give_up_values(&flags, around, out)
        }
        Some(CliCommand::Owner(flags)) => owner::owner(&flags, around, out),
        Some(CliCommand::Doctor(flags)) => doctor::doctor(&flags, around, out),
        Some(CliCommand::Publish(flags)) => publish::publish(&flags, around, out),
        Some(CliCommand::Tail(flags)) => tail::tail(&flags, around, out),
        Some(CliCommand::RedisCheck(flags)) => redis_check::redis_check(&flags, around, out),
        Some(CliCommand::Demo(flags)) => demo::demo(&flags, out),
        Some(CliCommand::Completions(flags)) => papers::completions(&flags, out),
        Some(CliCommand::Man) => papers::man(out),
    }
}

fn fail(error: &anyhow::Error) -> ExitCode {
    let io = error.downcast_ref::<io::Error>();
    if io.is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe) {
        // The program that read our output has closed it, as `head` does.
        return ExitCode::SUCCESS;
    }
    let mut text = Vec::new();
    write!(Plain::new(&mut text), "orbweb: {error:#}").expect("writing to memory never fails");
    log::say(&String::from_utf8_lossy(&text));
    // A service manager doesn't start a node again that would fail again.
    let stays = error.downcast_ref::<DataDirError>().is_some_and(DataDirError::is_lasting);
    match error.downcast_ref::<ConfigError>() {
        None if !stays => ExitCode::FAILURE,
        _ => ExitCode::from(EXIT_USAGE),
    }
}
