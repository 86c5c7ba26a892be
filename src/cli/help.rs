//! The text of `orbweb --help`, which lists the subcommands by task. clap can group only flags.
use std::fmt::Write as _;

use clap::{Command, Subcommand as _};

use super::CliCommand;

/// The heading of each group, and its subcommands.
pub(super) const GROUPS: [(&str, &[&str]); 7] = [
    ("Get started", &["demo", "config", "secret", "serve", "reload"]),
    ("Inspect a cluster", &["status", "doctor", "top", "members", "owner", "data"]),
    ("Test an application", &["token", "publish", "tail"]),
    ("Remove nodes and recover", &["drain", "forget", "recover", "give-up-values"]),
    ("Back up", &["backup", "restore"]),
    ("Replace Redis", &["redis-check", "redis-copy", "layout"]),
    ("Set up your shell", &["completions", "man"]),
];

/// A help template for clap. A subcommand's line has its description up to the first semicolon.
pub(super) fn template() -> String {
    let all = CliCommand::augment_subcommands(Command::new("orbweb"));
    let style = all.get_styles().get_header();
    let width = all.get_subcommands().map(|it| it.get_name().len()).max().unwrap_or_default();
    let mut text = String::from("{about}\n\n{usage-heading} orbweb COMMAND [OPTIONS]\n");
    for (heading, names) in GROUPS {
        writeln!(text, "\n{style}{heading}:{style:#}").expect("a string");
        for name in names {
            let about = all.find_subcommand(name).and_then(Command::get_about);
            let about = about.expect("each subcommand has a description").to_string();
            let summary = about.split(';').next().unwrap_or_default();
            writeln!(text, "  {name:width$}  {summary}").expect("a string");
        }
    }
    text + "\n`orbweb COMMAND --help` lists the options of a command, and `orbweb --version` prints the version.\n\
            Without a command, `orbweb` takes the options of `orbweb serve`."
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser as _};

    use crate::cli::Cli;

    #[test]
    fn the_help_lists_each_subcommand_once_under_a_heading() {
        let help = Cli::try_parse_from(["orbweb", "--help"]).expect_err("the help").to_string();
        for command in Cli::command().get_subcommands() {
            let line = format!("\n  {} ", command.get_name());
            assert_eq!(help.matches(&line).count(), 1, "{line:?} in {help}");
        }
        assert!(help.contains("\nBack up:\n  backup "), "{help}");
    }

    #[test]
    fn a_subcommand_has_its_own_help() {
        let help =
            Cli::try_parse_from(["orbweb", "serve", "--help"]).expect_err("the help").to_string();
        assert!(help.contains("--join") && !help.contains("Get started"), "{help}");
    }
}
