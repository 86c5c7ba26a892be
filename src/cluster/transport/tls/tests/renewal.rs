//! Certificates are replaced while links stay open, and invalid files never replace valid ones.
use rcgen::{ExtendedKeyUsagePurpose, SanType};

use super::*;

#[tokio::test(start_paused = true)]
async fn a_renewed_certificate_serves_new_links_and_old_ones_stay() {
    let (secret, ca) = (Secret::generate(), TestCa::new("root"));
    TODAY.set(20_000);
    let [a, b] = ["a", "b"].map(|name| {
        let files = ca.files(19_990..20_010);
        start(name, &secret, Some(&files))
    });
    a.dial(&b);
    a.wait_for_link(&b).await;
    b.wait_for_link(&a).await;

    TODAY.set(20_020);
    let renewed = ca.files(20_005..20_040);
    let mut c = start("c", &secret, Some(&renewed));
    c.dial(&a);
    let Refusal::Other(text) = c.wait_for_refusal().await else { panic!("another reason") };
    assert_eq!(text, "your certificate expired on 2024-10-14 00:00 UTC");
    assert_eq!(a.peers.certificate_expiries(), [("node", -10 * DAY as i64)]);

    let renewal = a.peers.renew_certificates(&renewed).unwrap();
    let text = renewal.to_string();
    assert_eq!(text, "new certificate; the certificate is valid until 2024-11-13 00:00 UTC");
    c.wait_for_link(&a).await;
    assert_eq!(a.peers.certificate_expiries(), [("node", 20 * DAY as i64)]);
    let links = a.peers.links();
    assert_eq!(links.len(), 2);
    assert_eq!(a.peers.counters().dials.get(), 1, "the link to b was never redialled");
    assert_eq!(a.peers.renew_certificates(&renewed).unwrap(), Renewal::Unchanged);
}

#[tokio::test(start_paused = true)]
async fn a_bad_set_of_files_never_replaces_a_good_one() {
    let (secret, ca) = (Secret::generate(), TestCa::new("root"));
    TODAY.set(20_000);
    let good = ca.files(19_990..20_010);
    let next = ca.files(19_999..20_020);
    let a = start("a", &secret, Some(&good));
    let uri = |params: &mut rcgen::CertificateParams| {
        let uri = "orbweb:b".to_owned().try_into().unwrap();
        params.subject_alt_names.push(SanType::URI(uri));
    };
    let client_only = |params: &mut rcgen::CertificateParams| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    };
    let half = next.cert[..next.cert.len() / 2].to_vec();
    let foreign = TestCa::new("other").files(19_990..20_010);
    let bad = [
        (OperatorPem { key: good.key.clone(), ..next.clone() }, "`tls.key`: this is not the key"),
        (OperatorPem { cert: half, ..next.clone() }, "`tls.cert`: "),
        (OperatorPem { key: Vec::new(), ..next.clone() }, "`tls.key`: "),
        (OperatorPem { ca: Vec::new(), ..next.clone() }, "`tls.ca`: no certificate"),
        (OperatorPem { ca: foreign.ca, ..next.clone() }, "CA that is not in `tls.ca`"),
        (ca.files(19_000..19_999), "expired on 2024-10-03 00:00 UTC"),
        (ca.files(20_001..20_020), "is not valid before 2024-10-05 00:00 UTC"),
        (ca.files_with(19_990..20_010, uri), r#"is for node "b", this node is named "a""#),
        (ca.files_with(19_990..20_010, client_only), "is missing an extended key usage"),
    ];
    for (files, cause) in bad {
        let error = a.peers.renew_certificates(&files).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}, not {cause}");
        assert_eq!(a.peers.certificate_expiries(), [("node", 10 * DAY as i64)], "after {error}");
    }
    let b = start("b", &secret, Some(&good));
    b.dial(&a);
    b.wait_for_link(&a).await;
    a.peers.renew_certificates(&next).unwrap();
}

#[tokio::test(start_paused = true)]
async fn cas_are_replaced_without_a_restart() {
    let (secret, old, new) = (Secret::generate(), TestCa::new("old"), TestCa::new("new"));
    TODAY.set(20_000);
    let both = [old.pem.clone(), new.pem.clone()].concat();
    let files = old.files(19_990..20_010);
    let a = start("a", &secret, Some(&files));
    let b = OperatorPem { ca: both.clone(), ..new.files(19_990..20_010) };
    let mut b = start("b", &secret, Some(&b));
    b.dial(&a);
    assert_eq!(b.wait_for_refusal().await, Refusal::Secret);
    let renewal = a.peers.renew_certificates(&OperatorPem { ca: both, ..files }).unwrap();
    assert!(renewal.to_string().starts_with("new CAs; "), "{renewal}");
    b.wait_for_link(&a).await;
}

#[tokio::test(start_paused = true)]
async fn an_expired_certificate_is_replaced_by_any_parsable_one() {
    let (secret, ca) = (Secret::generate(), TestCa::new("root"));
    TODAY.set(20_000);
    let a = start("a", &secret, Some(&ca.files(19_000..19_500)));
    a.peers.renew_certificates(&ca.files(19_000..19_900)).unwrap();
    assert_eq!(a.peers.certificate_expiries(), [("node", -100 * DAY as i64)]);
}

#[tokio::test(start_paused = true)]
async fn a_certificate_from_an_ordinary_ca_is_accepted() {
    let (secret, root) = (Secret::generate(), TestCa::new("root"));
    TODAY.set(20_000);
    let intermediate = root.intermediate("intermediate");
    // One server-only certificate, which all nodes share and which names none of them.
    let shared = intermediate.files(19_990..20_010);
    let a = start("a", &secret, Some(&shared));
    let b = start("b", &secret, Some(&shared));
    a.dial(&b);
    a.wait_for_link(&b).await;
    // A client-only certificate, for a node that only dials.
    let client_only = intermediate.files_with(19_990..20_010, |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    });
    let c = start("c", &secret, Some(&client_only));
    c.dial(&b);
    c.wait_for_link(&b).await;
    let expiries = a.peers.certificate_expiries();
    assert_eq!(
        expiries.iter().map(|expiry| expiry.0).collect::<Vec<_>>(),
        ["node", "intermediate"]
    );
}
