//! Tests of `orbweb config`.
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use rcgen::{CertificateParams, KeyPair, PKCS_ED25519, date_time_ymd};
use tempfile::TempDir;

use super::ca::TestCa;
use super::*;
use orbweb_config::{Config, Layers};
use orbweb_storage::DataDir;

/// Writes a new configuration into a directory, and returns its path.
fn new_file(dir: &TempDir) -> String {
    let path = dir.path().join("orbweb.toml").to_str().expect("UTF-8").to_owned();
    let (_, output) = orbweb(&format!("config new {path}")).expect("a file");
    assert!(output.contains(&format!("orbweb serve --config {path}\n")), "{output}");
    path
}

#[test]
fn a_new_configuration_works_unchanged() {
    let dir = TempDir::new().expect("a directory");
    let path = new_file(&dir);
    assert_eq!(fs::metadata(&path).expect("a file").permissions().mode() & 0o777, 0o600);
    let (_, checked) = orbweb(&format!("config check {path}")).expect("a valid file");
    assert_eq!(checked, format!("{path} is valid\n"));
    let (_, other) = orbweb("config new").expect("a configuration");
    let both = fs::read_to_string(&path).expect("text") + &other;
    let quoted = both.lines().filter_map(|line| line.split('"').nth(1));
    let is_secret = |value: &&str| STANDARD.decode(value).is_ok_and(|bytes| bytes.len() == 32);
    let secrets: BTreeSet<&str> = quoted.filter(is_secret).collect();
    assert_eq!(secrets.len(), 6, "all are fresh");
}

#[test]
fn the_commented_out_settings_of_a_new_configuration_are_valid() {
    let (_, text) = orbweb("config new").expect("a configuration");
    let is_key = |line: &str| line.split_once(" = ").is_some_and(|(key, _)| !key.contains(' '));
    let suggested = text.lines().map(|line| match line.strip_prefix("# ") {
        Some(rest) if is_key(rest) => rest,
        _ => line,
    });
    let all = temp_file(&suggested.collect::<Vec<_>>().join("\n"));
    let path = all.path().display().to_string();
    let (_, shown) = orbweb(&format!("config show --config {path}")).expect("valid settings");
    for key in ["join", "listen", "copies", "allowed_origins"] {
        let set = |line: &str| line.starts_with(&format!("{key} = ")) && line.contains("# file");
        assert!(shown.lines().any(set), "{key} isn't suggested");
    }
}

/// Loads the file that `orbweb config new` writes with these flags.
fn new_config(flags: &str) -> Config {
    let file = temp_file(&orbweb(&format!("config new {flags}")).expect("a configuration").1);
    let layers = Layers { file: Some(file.path().to_owned()), flags: Vec::new() };
    Config::load(&layers, &ProcessEnv::default()).unwrap_or_else(|error| panic!("{flags}: {error}"))
}

#[test]
fn each_kind_of_application_gets_a_file_without_warnings() {
    let all = "chat,pusher,gatewayworker,redis,workerman";
    for kinds in all.split(',').chain([all, "redis,redis"]) {
        let file = temp_file(&orbweb(&format!("config new --for {kinds}")).expect("a file").1);
        let path = file.path().display();
        let (_, checked) = orbweb(&format!("config check {path}")).expect(kinds);
        assert_eq!(checked, format!("{path} is valid\n"), "{kinds}");
        let config = new_config(&format!("--for {kinds} --production a,b,c"));
        assert_eq!(config.warnings(), [""; 0], "{kinds}");
        let is_public = kinds.contains("chat") || kinds.contains("pusher");
        assert_eq!(config.client.tls.cert.is_some(), is_public, "{kinds}");
        assert_eq!(config.listen.ip().is_loopback(), !is_public, "{kinds}");
    }
}

#[test]
fn a_file_for_production_has_three_seeds_and_no_size() {
    let five = new_config("--production a,b:7401,fd00::3,d,e").to_toml();
    for setting in [
        r#"join = ["a:7400", "b:7401", "[fd00::3]:7400"]"#,
        "# bootstrap_expect is not set",
        r#"data_dir = "/var/lib/orbweb""#,
        r#"admin_listen = "127.0.0.1:9000""#,
    ] {
        assert!(five.contains(setting), "{setting} isn't in {five}");
    }
}

#[test]
fn only_the_file_for_a_trial_lets_every_user_into_its_channels() {
    let grants = |flags: &str| {
        let shown = new_config(&format!("--for chat,pusher {flags}")).to_toml();
        let is_set = |line: &&str| line.starts_with("allow_") && line.contains("= true # file");
        shown.lines().filter(is_set).count()
    };
    assert_eq!(grants(""), 2);
    assert_eq!(grants("--production a,b,c"), 0);
}

#[test]
fn a_wrong_list_for_a_new_configuration_is_named() {
    let too_many: Vec<_> = (0..1001).map(|number| format!("n{number}")).collect();
    for (flags, expected) in [
        ("--production a,b,a:7400", "has a:7400 twice"),
        ("--production a,,b", "invalid value ''"),
        (r#"--production a"b"#, "invalid value"),
        (&format!("--production {}", too_many.join(",")), "at most 1000 machines"),
        ("--for kafka", "chat, pusher, gatewayworker, redis, workerman"),
    ] {
        let error = orbweb(&format!("config new {flags}")).expect_err(flags);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_file_that_exists_is_never_overwritten() {
    let dir = TempDir::new().expect("a directory");
    let path = new_file(&dir);
    let before = fs::read(&path).expect("a file");
    let error = orbweb(&format!("config new {path}")).expect_err("it exists");
    assert!(error.starts_with(&format!("{path} exists")), "{error}");
    assert_eq!(fs::read(&path).expect("a file"), before);
    let error = orbweb("config new /nonexistent/orbweb.toml").expect_err("no directory");
    assert!(error.starts_with("cannot write /nonexistent/orbweb.toml: "), "{error}");
}

#[test]
fn config_check_of_a_file_ignores_the_environment() {
    let valid = temp_file("copies = 3\n[client]\nallow_anonymous = true");
    let path = valid.path().display();
    let output = orbweb_with_env(&[("ORBWEB_COPIES", "9")], &format!("config check {path}"));
    assert_eq!(output.expect("valid"), (ExitCode::SUCCESS, format!("{path} is valid\n")));
    let invalid = temp_file("copies = 9");
    let error = orbweb(&format!("config check {}", invalid.path().display())).expect_err("invalid");
    assert!(error.contains("`copies` is 9"), "{error}");
    let error = orbweb("config check /nonexistent").expect_err("no file");
    assert!(error.contains("cannot read the configuration file /nonexistent"), "{error}");
}

#[test]
fn config_check_without_a_file_checks_what_serve_would_use() {
    let variables = [("ORBWEB_CLIENT_ALLOW_ANONYMOUS", "1"), ("ORBWEB_COPIS", "3")];
    let (_, text) = orbweb_with_env(&variables, "config check --copies 3").expect("valid");
    assert_eq!(
        text,
        "warning: the variable ORBWEB_COPIS sets nothing; did you mean ORBWEB_COPIES?\n\
         the configuration is valid\n"
    );
    let error = orbweb_with_env(&[("ORBWEB_COPIES", "9")], "config check").expect_err("invalid");
    assert!(error.contains("environment ORBWEB_COPIES"), "{error}");
    let empty = temp_file("");
    let path = empty.path().display();
    let error = orbweb(&format!("config check {path} --copies 9")).expect_err("invalid");
    assert!(error.contains("`copies` is \"9\" (flag --copies)"), "{error}");
    let error = orbweb(&format!("config check {path} --config {path}")).expect_err("two files");
    assert!(error.contains("cannot be used with"), "{error}");
}

#[test]
fn config_check_finds_what_serve_would_refuse() {
    let missing = orbweb("config check --secret-file /nonexistent/secret").expect_err("no secret");
    assert!(
        missing.contains("cannot use /nonexistent/secret, which `secret_file` names"),
        "{missing}"
    );
    let known_secret =
        "[token]\nhmac_secret = \"at least 32 bytes, shared with whoever issues tokens\"";
    let known_secret = temp_file(known_secret);
    let path = known_secret.path().display();
    let error = orbweb(&format!("config check {path}")).expect_err("a publicly known secret");
    assert!(error.starts_with(&format!("{path} has publicly known secrets")), "{error}");
}

#[test]
fn config_check_does_not_modify_the_data_directory() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let config_file = temp_file(&format!("data_dir = {data:?}\n[client]\nallow_anonymous = true"));
    let check = || orbweb(&format!("config check {}", config_file.path().display()));
    check().expect("valid: a node creates the directory");
    assert!(!data.exists());
    // Simulates a running node, which locks the directory.
    let _locked = DataDir::open(&data).expect("a directory");
    check().expect("valid");
    let entries: Vec<_> = fs::read_dir(&data)
        .expect("a directory")
        .map(|it| it.expect("a file").file_name())
        .collect();
    assert_eq!(entries, ["lock"]);
    let file = temp_file(&format!("data_dir = {:?}", config_file.path()));
    let error = orbweb(&format!("config check {}", file.path().display())).expect_err("a file");
    assert!(error.contains("`data_dir` ") && error.contains("not a directory"), "{error}");
}

#[test]
fn config_check_validates_certificates_as_a_node_does() {
    let dir = TempDir::new().expect("a directory");
    let secret = new_secret();
    let ca = TestCa::new();
    let files = |name: &str| {
        let credentials = ca.credentials(name, true, &secret);
        let pem = credentials.operator.expect("an operator's files");
        let write = |kind: &str, text: Vec<u8>| {
            let path = dir.path().join(format!("{name}.{kind}"));
            fs::write(&path, text).expect("a writable directory");
            path.display().to_string()
        };
        [write("ca", pem.ca), write("cert", pem.cert), write("key", pem.key)]
    };
    let ([ca, cert, key], [_, _, other_key]) = (files("n1"), files("n2"));
    let check = |name: &str, key: &str| {
        let secret = [("ORBWEB_SECRET", &*secret.expose())];
        let tls = format!("--tls-ca {ca} --tls-cert {cert} --tls-key {key}");
        orbweb_with_env(&secret, &format!("config check --dev --name {name} {tls}"))
    };
    assert!(check("n1", &key).expect("valid").1.ends_with("the configuration is valid\n"));
    for (name, key, expected) in [
        (
            "n1",
            &*other_key,
            "`tls.key` names: this is not the key of the certificate in `tls.cert`",
        ),
        ("n2", &key, "`tls.cert` is for node \"n1\""),
        ("n1", "/nonexistent/key", "`tls.key`"),
    ] {
        let error = check(name, key).expect_err("invalid files");
        assert!(error.contains(expected), "{error}");
    }
}

/// Returns the exit code of a command that fails.
fn exit_code_of_failure(environment: &[(&str, &str)], line: &str) -> ExitCode {
    let environment = environment.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
    let env = ProcessEnv { environment: environment.collect(), hostname: "web-1".to_owned() };
    let args = ["orbweb"].into_iter().chain(line.split_whitespace());
    let cli = Cli::try_parse_from(args).expect("a command");
    report_error(&execute(cli, &env, &mut Vec::new()).expect_err("an error"))
}

#[test]
fn config_check_finds_addresses_that_serve_would_refuse() {
    let secret = new_secret().expose();
    let secret = [("ORBWEB_SECRET", &*secret)];
    for (flags, expected) in [
        (
            "--mesh-listen 127.0.0.1 --join 198.51.100.2",
            "the node would advertise 127.0.0.1:7400, which",
        ),
        (
            "--mesh-advertise 127.0.0.1 --join 198.51.100.2",
            "the node would advertise 127.0.0.1:7400, which",
        ),
        ("--join 2001:db8::2", "for IPv6, set `mesh_listen` to [::]:7400"),
        (
            "--listen 198.51.100.1:8000",
            "`listen`: this machine doesn't have the address 198.51.100.1",
        ),
        ("--mesh-listen 198.51.100.1", "`mesh_listen`: this machine doesn't have the address"),
    ] {
        let line = format!("config check {flags}");
        let error = orbweb_with_env(&secret, &line).expect_err(flags);
        assert!(error.contains(expected), "{error}");
        assert_eq!(exit_code_of_failure(&secret, &line), ExitCode::from(EXIT_USAGE), "{flags}");
    }
}

#[test]
fn config_check_works_while_the_ports_are_in_use_and_contacts_no_seed() {
    let secret = new_secret().expose();
    let clients = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let peers = std::net::UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let seed = std::net::UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let [clients, peers, join] =
        [clients.local_addr(), peers.local_addr(), seed.local_addr()].map(|it| it.expect("bound"));
    let line = format!(
        "config check --listen {clients} --mesh-listen {peers} --join {join} --join n2.invalid"
    );
    let (_, text) = orbweb_with_env(&[("ORBWEB_SECRET", &*secret)], &line).expect("valid");
    assert!(text.ends_with("the configuration is valid\n"), "{text}");
    seed.set_nonblocking(true).expect("a socket");
    let error = seed.recv(&mut [0; 1]).expect_err("no packet");
    assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
}

#[test]
fn config_check_warns_of_certificates_that_others_refuse() {
    let dir = TempDir::new().expect("a directory");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let write = |name: &str, (from, until): (i32, i32)| {
        let key = KeyPair::generate_for(&PKCS_ED25519).expect("a key");
        let mut params = CertificateParams::new(vec![name.to_owned()]).expect("a host name");
        (params.not_before, params.not_after) =
            (date_time_ymd(from, 1, 1), date_time_ymd(until, 1, 1));
        let own = params.self_signed(&key).expect("a certificate");
        for (kind, label, der) in [
            ("pem", "CERTIFICATE", own.der().as_ref()),
            ("key", "PRIVATE KEY", key.serialized_der()),
        ] {
            let body = STANDARD.encode(der);
            let text = format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n");
            fs::write(path(&format!("{name}.{kind}")), text).expect("a writable directory");
        }
    };
    write("old", (2019, 2020));
    write("early", (2998, 2999));
    write("good", (2019, 2999));
    let secret = new_secret().expose();
    let check = |ca: &str, own: &str| {
        let [ca, cert, key] = [ca, &format!("{own}.pem"), &format!("{own}.key")].map(path);
        let links = format!("--tls-ca {ca} --tls-cert {cert} --tls-key {key}");
        let clients = format!("--set client.tls.cert={cert} --set client.tls.key={key}");
        let line = format!("config check --dev {links} {clients}");
        orbweb_with_env(&[("ORBWEB_SECRET", &*secret)], &line).expect("a node starts with it").1
    };
    let expired = "the certificate expired on 2020-01-01 00:00 UTC";
    let text = check("old.pem", "old");
    assert!(text.contains(&format!("`tls.cert`: {expired}; peers refuse it")), "{text}");
    assert!(text.contains(&format!("`client.tls.cert`: {expired}; clients refuse it")), "{text}");
    let text = check("early.pem", "early");
    assert_eq!(text.matches("the certificate is not valid before 2998-01-01").count(), 2, "{text}");
    let text = check("old.pem", "good");
    let untrusted = "`tls.cert`: the certificate is signed by a CA that is not in `tls.ca`";
    assert!(text.contains(untrusted) && !text.contains("clients refuse"), "{text}");
    assert!(!check("good.pem", "good").contains("refuse"));
}

#[test]
fn every_configuration_error_gives_the_usage_exit_code() {
    let (secret, junk) = (new_secret().expose(), temp_file("junk"));
    let junk = junk.path().display();
    let invalid = [
        format!("--tls-ca {junk} --tls-cert {junk} --tls-key {junk}"),
        "--tls-ca /nonexistent --tls-cert /nonexistent --tls-key /nonexistent".to_owned(),
        format!("--set client.tls.cert={junk} --set client.tls.key={junk}"),
        "--set token.keys=short".to_owned(),
        "--set copies=9".to_owned(),
        "--set copies".to_owned(),
    ];
    let variables = [("ORBWEB_SECRET", secret.as_str()), ("ORBWEB_DATA_DIR", "none")];
    for flags in invalid {
        for command in ["serve", "config check"] {
            let code = exit_code_of_failure(&variables, &format!("{command} {flags}"));
            assert_eq!(code, ExitCode::from(EXIT_USAGE), "{command} {flags}");
        }
    }
}

fn new_secret() -> Secret {
    let (_, text) = orbweb("secret").expect("a secret");
    Secret::parse(&text).expect("a valid secret")
}

#[test]
fn config_show_merges_all_layers_and_masks_secrets() {
    let secret = [("ORBWEB_SECRET", "hunter2-hunter2-hunter2")];
    let (_, text) =
        orbweb_with_env(&secret, "config show --copies 3 --set namespaces.chat.presence=true")
            .expect("valid");
    for line in [
        "copies = 3 # flag --copies",
        "secret = \"********\" # environment ORBWEB_SECRET",
        "[namespaces.chat]",
        "presence = true # flag --set",
    ] {
        assert!(text.lines().any(|l| l == line), "{text} doesn't contain {line}");
    }
    assert!(!text.contains("hunter2"));
}
