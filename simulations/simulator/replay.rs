//! The command that a failed run prints.

/// The command that replays a run in a build like this one.
pub fn replay_command(program: &str, args: &str, without: Option<&str>) -> String {
    let wrapper = match cfg!(mutants) {
        true => "RUSTC_WORKSPACE_WRAPPER=$PWD/.ci/rustc-mutants ",
        false => "",
    };
    let rule = without.map(|rule| format!(" --without {rule}")).unwrap_or_default();
    format!("{wrapper}cargo run --profile sim --example {program} -- {args}{rule}")
}
