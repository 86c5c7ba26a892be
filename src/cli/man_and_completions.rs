//! `orbweb completions` and `orbweb man`: generate the files that packages install with the binary.
use std::io::{self, Write};
use std::process::ExitCode;

use clap::{Args, Command, CommandFactory as _};
use clap_complete::Shell;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};

use super::Cli;
use crate::cli::CommandResult;

/// The sections of the man page that aren't generated from the flags.
const ENVIRONMENT: &str = "Each flag of a node can also be set as an environment variable, such as ORBWEB_MESH_LISTEN \
    for --mesh-listen. A flag overrides the variable, and the variable overrides the file.";
const EXIT_STATUS: [(&str, &str); 5] = [
    ("0", "Success. For a node: a graceful shutdown."),
    ("1", "Failure. The last line on standard error gives the reason."),
    ("2", "The arguments or the configuration are invalid."),
    (
        "3",
        "`backup` wrote a file that may lack data; \
        `config import` wrote a file, but an important setting has no equivalent; \
        `reload` found settings that need a restart; \
        `drain` ended with the only replica of some data; \
        `redis-check` found commands or settings that Orbweb doesn't support; or `redis-copy` left out keys.",
    ),
    ("130", "A second signal stopped a node before it had shut down cleanly."),
];

#[derive(Args, Debug)]
pub(super) struct CompletionFlags {
    /// The shell to generate completions for
    shell: Shell,
}

pub(super) fn completions(flags: &CompletionFlags, out: &mut dyn Write) -> CommandResult {
    // The generator panics on a write error, and a reader such as `head` may close the pipe early.
    let mut script = Vec::new();
    clap_complete::generate(flags.shell, &mut Cli::command(), "orbweb", &mut script);
    out.write_all(&script)?;
    Ok(ExitCode::SUCCESS)
}

/// Writes a single page with all commands, so that one search finds every flag.
pub(super) fn man(out: &mut dyn Write) -> CommandResult {
    let mut orbweb = Cli::command()
        .disable_help_subcommand(true)
        .about(env!("CARGO_PKG_DESCRIPTION"))
        .override_usage("orbweb [COMMAND] [OPTIONS]");
    orbweb.build();
    let page = Man::new(orbweb.clone());
    page.render_title(out)?;
    page.render_name_section(out)?;
    page.render_synopsis_section(out)?;
    Roff::new().control("SH", ["COMMANDS"]).to_writer(out)?;
    for command in orbweb.get_subcommands() {
        render_command(command, out)?;
    }
    trailing_sections().to_writer(out)?;
    Ok(ExitCode::SUCCESS)
}

/// Renders a command or, if it has subcommands, each of them.
fn render_command(command: &Command, out: &mut dyn Write) -> io::Result<()> {
    if command.has_subcommands() {
        return command
            .get_subcommands()
            .try_for_each(|subcommand| render_command(subcommand, out));
    }
    let usage = command.clone().render_usage().to_string();
    let mut about = Roff::new();
    about.control("SS", [usage.trim_start_matches("Usage: ")]);
    about.text([roman(command.get_about().map(ToString::to_string).unwrap_or_default())]);
    about.to_writer(out)?;
    let mut options = Vec::new();
    let command = command.clone().mut_arg("help", |flag| flag.hide(true));
    Man::new(command).render_options_section(&mut options)?;
    // The section's own heading would end the list of commands.
    let options = String::from_utf8_lossy(&options).replace(".SH OPTIONS\n", "");
    out.write_all(options.as_bytes())
}

fn trailing_sections() -> Roff {
    let mut roff = Roff::new();
    roff.control("SH", ["ENVIRONMENT"]).text([roman(ENVIRONMENT)]);
    roff.control("SH", ["EXIT STATUS"]);
    for (code, meaning) in EXIT_STATUS {
        roff.control("TP", []).text([bold(code)]).text([roman(meaning)]);
    }
    roff
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(print: impl FnOnce(&mut dyn Write) -> CommandResult) -> String {
        let mut out = Vec::new();
        print(&mut out).expect("writing to memory never fails");
        String::from_utf8(out).expect("text")
    }

    /// Returns all leaf commands with their visible flags.
    fn commands() -> Vec<(String, Vec<String>)> {
        fn collect(command: &Command, all: &mut Vec<(String, Vec<String>)>) {
            let flags = command.get_arguments().filter(|flag| !flag.is_hide_set());
            let flags = flags.filter_map(|flag| flag.get_long().map(|name| format!("--{name}")));
            if !command.has_subcommands() {
                all.push((command.get_name().to_owned(), flags.collect()));
            }
            for subcommand in command.get_subcommands() {
                collect(subcommand, all);
            }
        }
        let mut all = Vec::new();
        collect(&Cli::command(), &mut all);
        all
    }

    #[test]
    fn the_man_page_has_all_commands_with_their_flags() {
        let page = printed(man).replace('\\', "");
        for (name, flags) in commands() {
            let start = page.find(&format!(" {name}")).unwrap_or_else(|| panic!("no {name}"));
            for flag in flags {
                assert!(page[start..].contains(&flag), "{name} {flag}");
            }
        }
        assert!(!page.contains("stop-with-stdin"), "hidden flags stay hidden");
    }

    #[test]
    fn shells_complete_all_commands_with_their_flags() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let script = printed(|out| completions(&CompletionFlags { shell }, out));
            for (name, flags) in commands() {
                assert!(script.contains(&name), "{shell}: {name}");
                for flag in flags {
                    // The fish script has flag names without the dashes.
                    assert!(script.contains(flag.trim_start_matches("--")), "{shell}: {flag}");
                }
            }
        }
    }

    #[test]
    fn a_closed_pipe_is_an_error_instead_of_a_panic() {
        struct ClosedPipe;
        impl Write for ClosedPipe {
            fn write(&mut self, _: &[u8]) -> io::Result<usize> {
                Err(io::ErrorKind::BrokenPipe.into())
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let error = completions(&CompletionFlags { shell: Shell::Bash }, &mut ClosedPipe);
        let error = error.expect_err("nobody reads");
        assert!(
            error
                .downcast_ref::<io::Error>()
                .is_some_and(|e| e.kind() == io::ErrorKind::BrokenPipe)
        );
    }
}
