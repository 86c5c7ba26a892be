//! Tests with containers that get their variables from several places.
use super::*;

#[test]
fn variables_have_the_precedence_of_compose() {
    let compose = "services:
      soketi:
        image: soketi
        extends: {file: base.yml, service: base}
        env_file: [first.env, {path: last.env}]
        environment: {SOKETI_HOST: 127.0.0.1}";
    let draft = import_files(&[
        ("compose.yml", compose),
        ("first.env", "SOKETI_HOST=0.0.0.0\nSOKETI_PORT=1\n"),
        ("last.env", "SOKETI_PORT=2\n"),
    ]);
    assert_eq!(draft.text("listen"), Some("127.0.0.1:2"));
    assert!(draft.missing().contains("the service that soketi extends"));
}

#[test]
fn a_secret_that_the_manifests_lack_is_reported() {
    let pod = "{kind: Pod, spec: {containers: [{image: centrifugo,
        envFrom: [{configMapRef: {name: rt}}, {secretRef: {name: rt}}]}]}}";
    let map = "{kind: ConfigMap, metadata: {name: rt}, data: {CENTRIFUGO_API_KEY: key}}";
    let missing = import_files(&[("all.yaml", &format!("{pod}\n---\n{map}"))]).missing();
    assert!(missing.contains("the Secret rt") && !missing.contains("ConfigMap"), "{missing}");
}
