//! Fuzzes the frames of Workerman's Channel and GlobalData, and the PHP values in them.
use orbweb_workerman::fuzz_decode;

use super::{outcome, size_bucket};

pub(crate) fn run(input: &[u8]) -> u64 {
    // A mutated length prefix is rarely correct, so also try the input with a correct one.
    let framed = [&(input.len() as u32 + 4).to_be_bytes()[..], input].concat();
    let values = [fuzz_decode(input), fuzz_decode(&framed)].concat();
    let references =
        |value: &[u8]| value.windows(3).filter(|it| matches!(*it, b";r:" | b";R:")).count();
    let kinds = values
        .iter()
        .map(|value| (value[0], size_bucket(value.len()), size_bucket(references(value))));
    outcome(kinds.collect::<Vec<_>>())
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let values = [
        "N;",
        "d:-1.5E+25;",
        r#"s:4:" 1e2";"#,
        r#"E:3:"A:B";"#,
        r#"a:3:{i:0;O:1:"A":1:{s:1:"x";b:1;}i:1;r:5;s:1:"k";R:6;}"#,
        r#"C:1:"A":30:{a:2:{i:0;O:1:"B":0:{}i:1;r:6;}}"#,
    ];
    let prefixes = [
        r#"a:3:{s:3:"cmd";s:3:"set";s:3:"key";i:1;s:5:"value";"#,
        r#"a:3:{s:3:"cmd";s:9:"increment";s:3:"key";s:1:"n";s:4:"step";"#,
        r#"a:2:{s:8:"channels";a:1:{i:0;s:1:"a";}s:4:"data";"#,
    ];
    let bodies =
        prefixes.iter().flat_map(|prefix| values.map(|value| format!("{prefix}{value}}}")));
    bodies.map(String::into_bytes).collect()
}
