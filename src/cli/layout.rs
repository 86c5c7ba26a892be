//! `orbweb layout`: shows which keys of the Redis databases are sharded, or changes that and waits until the keys have
//! moved. Exit code 0 means that no conversion is running any more, if the command has started one.
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde_json::json;

use super::target::TargetFlags;
use crate::cli::CommandResult;
use orbweb_api::{Conversion, LayoutResult};
use orbweb_config::ProcessEnv;
use orbweb_protocol::value::{KeySpace, Layout};

/// How often the progress is polled.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After this many failed polls in a row, the command gives up. The conversion goes on.
const FAILED_POLLS_MAX: usize = 20;

#[derive(Args, Debug)]
pub(super) struct LayoutFlags {
    /// Spread keys over all nodes: DATABASE, DATABASE:PREFIX or '*'
    #[arg(long, value_name = "KEYS")]
    shard: Vec<String>,
    /// Put sharded keys back into the slot of their database: DATABASE, DATABASE:PREFIX or '*'
    #[arg(long, value_name = "KEYS")]
    whole: Vec<String>,
    /// Keep the sharded keys that match a pattern in one slot
    #[arg(long, value_name = "PATTERN")]
    group: Vec<String>,
    /// Remove a pattern that --group has added
    #[arg(long, value_name = "PATTERN")]
    ungroup: Vec<String>,
    #[command(flatten)]
    target: TargetFlags,
}

pub(super) fn layout(flags: &LayoutFlags, env: &ProcessEnv, out: &mut dyn Write) -> CommandResult {
    let client = flags.target.api_client(env)?;
    let mut layout: LayoutResult = client.call("layout", &json!({}))?;
    if [&flags.shard, &flags.whole, &flags.group, &flags.ungroup].iter().any(|it| !it.is_empty()) {
        let (sharded, groups) =
            (sharded_after(&layout.sharded, flags)?, groups_after(&layout.groups, flags)?);
        layout = client.call("layout_change", &json!({ "sharded": sharded, "groups": groups }))?;
        let (mut shown, mut failures) = (String::new(), 0);
        while let Some(line) = layout.conversion.as_ref().map(progress_line) {
            if line != shown {
                writeln!(out, "{line}")?;
                shown = line;
            }
            std::thread::sleep(POLL_INTERVAL);
            match client.call("layout", &json!({})) {
                Ok(polled) => (layout, failures) = (polled, 0),
                Err(_) if failures < FAILED_POLLS_MAX => failures += 1,
                Err(error) => {
                    return Err(error.context("the conversion goes on: see `orbweb layout`"));
                }
            }
        }
        writeln!(
            out,
            "Set `values.sharded = {:?}` and `values.groups = {:?}` on all nodes, too: a cluster that starts without data uses them.",
            layout.sharded, layout.groups
        )?;
    }
    describe(&layout, out)?;
    Ok(ExitCode::SUCCESS)
}

/// Applies `--whole`, and then `--shard`.
fn sharded_after(sharded: &[String], flags: &LayoutFlags) -> anyhow::Result<Vec<String>> {
    let expand = |entries: &[String]| -> anyhow::Result<Vec<String>> {
        Ok(match &Layout::new(entries, &[])?.sharded()[..] {
            [all] if all == "*" => (0..KeySpace::DATABASES).map(|it| it.to_string()).collect(),
            entries => entries.to_vec(),
        })
    };
    let mut sharded = expand(sharded)?;
    for whole in expand(&flags.whole)? {
        let database = whole.split_once(':').map(|(database, _)| database.to_owned());
        if let Some(database) = database.filter(|database| sharded.contains(database)) {
            anyhow::bail!(
                "all of database {database} is sharded: use `--whole {database}`, with `--shard` for each prefix that stays sharded"
            );
        }
        sharded.retain(|entry| *entry != whole && !entry.starts_with(&format!("{whole}:")));
    }
    sharded.extend(expand(&flags.shard)?);
    Ok(sharded)
}

fn groups_after(groups: &[String], flags: &LayoutFlags) -> anyhow::Result<Vec<String>> {
    let kept = groups.iter().filter(|pattern| !flags.ungroup.contains(pattern));
    let added = flags.group.iter().filter(|pattern| !groups.contains(pattern));
    let groups: Vec<String> = kept.chain(added).cloned().collect();
    Layout::new(&[], &groups)?;
    Ok(groups)
}

fn progress_line(Conversion { keys, keys_moved, error }: &Conversion) -> String {
    match error {
        Some(error) => format!("converting: moved {keys_moved} keys, and waiting: {error}"),
        None if *keys == 0 => "converting".to_owned(),
        None => format!("converting: moved {keys_moved} of at most {keys} keys"),
    }
}

fn describe(layout: &LayoutResult, out: &mut dyn Write) -> std::io::Result<()> {
    let list =
        |entries: &[String]| if entries.is_empty() { "none".to_owned() } else { entries.join(" ") };
    let sharded = match &layout.sharded[..] {
        [] => "none: each database is in one slot".to_owned(),
        [all] if all == "*" => "all databases".to_owned(),
        entries => list(entries),
    };
    writeln!(out, "sharded  {sharded}\ngroups   {}", list(&layout.groups))?;
    layout.conversion.iter().try_for_each(|it| writeln!(out, "{}", progress_line(it)))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        flags: LayoutFlags,
    }

    fn changed(sharded: &str, args: &str) -> anyhow::Result<String> {
        let Command { flags } = Command::parse_from(["layout"].into_iter().chain(args.split(' ')));
        let sharded: Vec<_> = sharded.split_whitespace().map(str::to_owned).collect();
        Ok(Layout::new(&sharded_after(&sharded, &flags)?, &[])?.sharded().join(" "))
    }

    #[test]
    fn flags_change_only_the_keys_that_they_name() {
        for (sharded, args, expected) in [
            ("", "--shard 1 --shard 0:session:", "1 0:session:"),
            ("1 10 1:a 0:a 0:b", "--whole 1 --whole 0:a", "10 0:b"),
            ("0:a 0:b 2:c", "--whole 0", "2:c"),
            ("*", "--whole * --shard 0:a", "0:a"),
            ("3", "--shard *", "*"),
        ] {
            assert_eq!(changed(sharded, args).expect("valid"), expected, "{args}");
        }
        assert!(changed("*", "--whole 0:a").is_err_and(|it| it.to_string().contains("--whole 0")));
        assert!(changed("", "--shard 16").is_err_and(|it| it.to_string().contains("0 to 15")));
    }
}
