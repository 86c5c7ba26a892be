//! Tests for the default of `data_dir`.
use super::*;

fn data_dir(sources: &Sources) -> Option<String> {
    sources.config().data_dir.map(|path| path.display().to_string())
}

#[test]
fn nodes_in_one_working_directory_get_directories_that_do_not_depend_on_the_host() {
    for (settings, expected) in [
        ("", "port-8000"),
        ("listen = '10.0.0.1:8000'", "port-8000"),
        ("listen = '127.0.0.1:8001'", "port-8001"),
        ("listen = '127.0.0.2:8000'", "port-8000-127.0.0.2"),
        ("listen = '127.0.0.1:0'", "port-0"),
        ("listen = '127.0.0.1:0'\nredis.listen = 6380", "port-6380"),
        ("name = 'n1'", "n1"),
        ("name = '..'", "name.."),
    ] {
        assert_eq!(data_dir(&file(settings)), Some(format!("orbweb-data/{expected}")));
        assert!(file(settings).config().has_local_data_dir());
    }
}

#[test]
fn the_directory_of_a_service_is_the_default_and_overrides_no_file() {
    let in_service = |settings| file(settings).env("STATE_DIRECTORY", "/var/lib/a:/var/lib/b");
    assert_eq!(data_dir(&in_service("name = 'n1'")).as_deref(), Some("/var/lib/a"));
    assert_eq!(data_dir(&in_service("data_dir = '/srv/a'")).as_deref(), Some("/srv/a"));
    assert_eq!(data_dir(&in_service("data_dir = 'none'")), None);
    assert!(!in_service("").config().has_local_data_dir());
}

#[test]
fn only_none_and_development_mode_keep_nothing() {
    assert_eq!(data_dir(&file("data_dir = '/srv/a'").env("ORBWEB_DATA_DIR", "none")), None);
    assert_eq!(data_dir(&flag("data_dir", "./none")).as_deref(), Some("./none"));
    assert_eq!(data_dir(&flag("dev", "true").env("STATE_DIRECTORY", "/var/lib/a")), None);
    assert_eq!(data_dir(&flag("dev", "true").flag("data_dir", "a")).as_deref(), Some("a"));
}

#[test]
fn config_show_keeps_none() {
    let shown = flag("data_dir", "none").config().to_toml();
    assert_eq!(data_dir(&file(&shown)), None, "{shown}");
}
