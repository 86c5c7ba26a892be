//! Tests of `orbweb restore` that need no cluster.
use std::process::ExitCode;

use super::{orbweb, temp_file};
use orbweb_protocol::backup::file::{Header, Writer};

#[test]
fn check_verifies_each_file_and_names_the_damaged_ones() {
    let files = ["", "no backup", ""].map(temp_file);
    let header = Header { id: 1, started_at_ms: 0, version: "0.1.0".to_owned(), layout: None };
    Writer::new(files[0].as_file(), header).and_then(Writer::finish).expect("a writable file");
    let [intact, other, empty] = files.each_ref().map(|file| file.path().display().to_string());

    let (code, out) = orbweb(&format!("restore --check {intact} {intact}")).expect("intact files");
    assert_eq!((code, out.matches("is intact").count()), (ExitCode::SUCCESS, 2));

    let error = orbweb(&format!("restore {other} {empty} {intact} --check")).expect_err("damage");
    assert!(
        error.contains(&other) && error.contains(&empty) && !error.contains(&intact),
        "{error}"
    );
}

#[test]
fn only_one_file_can_be_restored() {
    let error = orbweb("restore monday.orbweb tuesday.orbweb").expect_err("two files");
    assert!(error.starts_with("nothing was restored: name one file"), "{error}");
}
