//! Both ends of a refused connection log the same cause.
use rcgen::{BasicConstraints, IsCa};

use super::*;
use crate::identity::Reminder;

/// Lets `dialler` dial `other`, and waits until each has logged a refusal with this text: one refuses, the
/// other learns it from the alert.
async fn both_log(log: &Log, dialler: &mut Node, other: &Node, text: &str) {
    dialler.dial(other);
    dialler.refused().await;
    for by_us in ["by_us=true", "by_us=false"] {
        log.line(&["link.refused", by_us, text]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_date_of_a_certificate_is_named_whichever_node_dials() {
    let (secret, authority) = (Secret::generate(), Authority::new("root"));
    TODAY.set(20_000);
    let good = authority.files(19_990..20_010);
    for (days, text) in [
        (19_000..19_999, "your certificate expired on 2024-10-03 00:00 UTC"),
        (20_001..20_010, "your certificate is not valid before 2024-10-05 00:00 UTC"),
    ] {
        for bad_dials in [true, false] {
            let (log, _guard) = Log::record();
            let bad = authority.files(days.clone());
            let (first, second) = if bad_dials { (&bad, &good) } else { (&good, &bad) };
            let mut dialler = start("a", &secret, Some(first));
            let other = start("b", &secret, Some(second));
            both_log(&log, &mut dialler, &other, text).await;
        }
    }
}

/// The node's words about the only target, which it dials in vain.
async fn said(dialler: &Node) -> String {
    let unreached = async {
        loop {
            if let Some(unreached) = dialler.peers.unreached().pop() {
                return unreached.to_string();
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, unreached).await.expect("a target that isn't reached")
}

#[tokio::test(start_paused = true)]
async fn a_node_says_whose_certificate_is_bad() {
    let (secret, authority) = (Secret::generate(), Authority::new("root"));
    TODAY.set(20_000);
    let (good, expired) = (authority.files(19_990..20_010), authority.files(19_000..19_999));
    let foreign = Authority::new("other").files(19_990..20_010);
    let when = "expired on 2024-10-03 00:00 UTC";
    let whence = "comes from an authority that is not in `tls.ca`";
    for (own, other, expected) in [
        (&good, &expired, format!("the certificate of ADDRESS {when}; renew it there")),
        (
            &expired,
            &good,
            format!("ADDRESS refuses this node's certificate, which {when}; renew it"),
        ),
        (
            &good,
            &foreign,
            format!(
                "the certificate of ADDRESS {whence}; \
                 renew it there, or add its authority to `tls.ca` here"
            ),
        ),
    ] {
        let dialler = start("a", &secret, Some(own));
        let other = start("b", &secret, Some(other));
        dialler.dial(&other);
        let expected = expected.replace("ADDRESS", &other.address.to_string());
        assert_eq!(said(&dialler).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_foreign_authority_and_a_wrong_secret_are_told_apart() {
    let (secret, authority) = (Secret::generate(), Authority::new("root"));
    TODAY.set(20_000);
    let files = authority.files(19_990..20_010);
    let a = start("a", &secret, Some(&files));

    let (log, _guard) = Log::record();
    let mut stranger = start("b", &secret, Some(&Authority::new("other").files(19_990..20_010)));
    let text = "your certificate comes from an authority that is not in `tls.ca`";
    both_log(&log, &mut stranger, &a, text).await;

    let (log, _guard) = Log::record();
    let a = start("a", &secret, Some(&files));
    let mut guesser = start("c", &Secret::generate(), Some(&files));
    both_log(&log, &mut guesser, &a, "your secret ").await;

    let (log, _guard) = Log::record();
    let (mut c, d) = (start("c", &secret, None), start("d", &Secret::generate(), None));
    both_log(&log, &mut c, &d, "your secret is not ours").await;
}

#[tokio::test(start_paused = true)]
async fn the_log_warns_before_the_end_and_says_when_peers_refuse() {
    let (secret, authority) = (Secret::generate(), Authority::new("root"));
    TODAY.set(20_000);
    let a = start("a", &secret, Some(&authority.files(19_900..20_010)));
    let (log, _guard) = Log::record();
    let mut reminder = Reminder::default();
    let mut days = |days: std::ops::Range<u64>| {
        for day in days {
            TODAY.set(day);
            a.peers.check_certificates(&mut reminder);
            a.peers.check_certificates(&mut reminder);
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
fn a_certificate_of_an_authority_is_told_in_plain_words() {
    let authority = Authority::new("root");
    let files = authority.files_with(19_990..20_010, |params| {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    });
    let now = Duration::from_secs(20_000 * DAY);
    let unfit = files.check(&"a".parse().unwrap(), now).unwrap().unwrap().to_string();
    assert!(unfit.starts_with("`tls.cert`: the certificate is that of an authority"), "{unfit}");
    let sound = authority.files(19_990..20_010).check(&"a".parse().unwrap(), now);
    assert!(matches!(sound, Ok(None)), "{sound:?}");
}
