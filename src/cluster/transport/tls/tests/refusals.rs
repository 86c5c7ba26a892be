//! Both nodes of a refused connection log the same cause.
use rcgen::{BasicConstraints, IsCa};

use super::*;
use crate::identity::WarningThrottle;

/// Lets `dialler` dial `other`, and waits until each has logged a refusal with this text. One node refuses, and the
/// other learns the cause from the TLS alert.
async fn expect_both_to_log(log: &Log, dialler: &mut Node, other: &Node, text: &str) {
    dialler.dial(other);
    dialler.wait_for_refusal().await;
    for by_us in ["by_us=true", "by_us=false"] {
        log.wait_for_line(&["link.refused", by_us, text]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_validity_date_is_logged_whichever_node_dials() {
    let (secret, ca) = (Secret::generate(), TestCa::new("root"));
    TODAY.set(20_000);
    let good = ca.files(19_990..20_010);
    for (days, text) in [
        (19_000..19_999, "your certificate expired on 2024-10-03 00:00 UTC"),
        (20_001..20_010, "your certificate is not valid before 2024-10-05 00:00 UTC"),
    ] {
        for bad_dials in [true, false] {
            let (log, _guard) = Log::capture();
            let bad = ca.files(days.clone());
            let (first, second) = if bad_dials { (&bad, &good) } else { (&good, &bad) };
            let mut dialler = start("a", &secret, Some(first));
            let other = start("b", &secret, Some(second));
            expect_both_to_log(&log, &mut dialler, &other, text).await;
        }
    }
}

/// The node's diagnosis of its only target, whose dials fail.
async fn dial_failure_text(dialler: &Node) -> String {
    let failure = async {
        loop {
            if let Some(failure) = dialler.peers.dial_failures().pop() {
                return failure.to_string();
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TEST_TIMEOUT, failure).await.expect("a dial failure")
}

#[tokio::test(start_paused = true)]
async fn a_node_reports_whose_certificate_is_invalid() {
    let (secret, ca) = (Secret::generate(), TestCa::new("root"));
    TODAY.set(20_000);
    let (good, expired) = (ca.files(19_990..20_010), ca.files(19_000..19_999));
    let foreign = TestCa::new("other").files(19_990..20_010);
    let expired_text = "expired on 2024-10-03 00:00 UTC";
    let unknown_ca_text = "is signed by a CA that is not in `tls.ca`";
    for (own_files, other, expected) in [
        (&good, &expired, format!("the certificate of ADDRESS {expired_text}; renew it there")),
        (
            &expired,
            &good,
            format!("ADDRESS refuses this node's certificate, which {expired_text}; renew it"),
        ),
        (
            &good,
            &foreign,
            format!(
                "the certificate of ADDRESS {unknown_ca_text}; \
                 renew it there, or add its CA to `tls.ca` here"
            ),
        ),
    ] {
        let dialler = start("a", &secret, Some(own_files));
        let other = start("b", &secret, Some(other));
        dialler.dial(&other);
        let expected = expected.replace("ADDRESS", &other.address.to_string());
        assert_eq!(dial_failure_text(&dialler).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn an_unknown_ca_and_a_wrong_secret_are_distinguished() {
    let (secret, ca) = (Secret::generate(), TestCa::new("root"));
    TODAY.set(20_000);
    let files = ca.files(19_990..20_010);
    let a = start("a", &secret, Some(&files));

    let (log, _guard) = Log::capture();
    let mut foreign_node = start("b", &secret, Some(&TestCa::new("other").files(19_990..20_010)));
    let text = "your certificate is signed by a CA that is not in `tls.ca`";
    expect_both_to_log(&log, &mut foreign_node, &a, text).await;

    let (log, _guard) = Log::capture();
    let a = start("a", &secret, Some(&files));
    let mut wrong_secret_node = start("c", &Secret::generate(), Some(&files));
    expect_both_to_log(&log, &mut wrong_secret_node, &a, "your secret ").await;

    let (log, _guard) = Log::capture();
    let (mut c, d) = (start("c", &secret, None), start("d", &Secret::generate(), None));
    expect_both_to_log(&log, &mut c, &d, "your secret is not ours").await;
}

#[tokio::test(start_paused = true)]
async fn a_warning_is_logged_before_expiry_and_an_error_after_it() {
    let (secret, ca) = (Secret::generate(), TestCa::new("root"));
    TODAY.set(20_000);
    let a = start("a", &secret, Some(&ca.files(19_900..20_010)));
    let (log, _guard) = Log::capture();
    let mut throttle = WarningThrottle::default();
    let mut days = |days: std::ops::Range<u64>| {
        for day in days {
            TODAY.set(day);
            a.peers.check_certificates(&mut throttle);
            a.peers.check_certificates(&mut throttle);
        }
    };
    days(19_990..19_996);
    assert_eq!(log.count(&["certificate"]), 0);
    days(19_996..20_011);
    let until = "2024-10-14 00:00 UTC";
    assert_eq!(log.count(&["WARN", "certificate.ending", until, r#"certificate="node""#]), 15);
    days(20_011..20_013);
    assert_eq!(log.count(&["ERROR", "certificate.unfit", "expired on", until]), 2);
}

#[test]
fn a_ca_certificate_used_for_a_node_has_a_clear_error() {
    let ca = TestCa::new("root");
    let files = ca.files_with(19_990..20_010, |params| {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    });
    let now = Duration::from_secs(20_000 * DAY);
    let invalid = files.check(&"a".parse().unwrap(), now).unwrap().unwrap().to_string();
    assert!(invalid.starts_with("`tls.cert`: the certificate is a CA certificate"), "{invalid}");
    let valid = ca.files(19_990..20_010).check(&"a".parse().unwrap(), now);
    assert!(matches!(valid, Ok(None)), "{valid:?}");
}
