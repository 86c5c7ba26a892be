//! The output of declared metrics.
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::family::Family;

use super::*;

crate::metrics! {
    #[derive(Default)]
    struct Stats {
        /// Calls. Many:
        /// add nodes
        "calls" => calls: Counter,
        /// Open calls
        "open" => open: Gauge,
        /// A family without members
        "errors" => errors: Family<Vec<(&'static str, u32)>, Counter>,
    }
}

struct Computed;

impl Metrics for Computed {
    fn encode(&self, encoder: &mut Encoder<'_>) {
        crate::metrics! { encoder,
            /// A configured limit
            "max" => gauge(u64::MAX),
            /// Seconds left
            "left" => labelled([([("of", "node")], gauge(-5))]),
        }
    }
}

#[test]
fn a_row_gives_the_name_help_type_and_current_value() {
    let (mut registry, stats) = (Registry::default(), Arc::new(Stats::default()));
    register(&mut registry, stats.clone());
    register(&mut registry, Some(Computed));
    register(&mut registry, None::<Computed>);
    stats.calls.add(3);
    stats.open.add(3);
    stats.open.sub(1);
    let mut text = String::new();
    encode(&mut text, &registry).expect("text");
    let expected = "# HELP calls Calls. Many: add nodes\n# TYPE calls counter\ncalls_total 3\n\
                    # HELP open Open calls\n# TYPE open gauge\nopen 2\n\
                    # HELP max A configured limit\n# TYPE max gauge\nmax 9223372036854775807\n\
                    # HELP left Seconds left\n# TYPE left gauge\nleft{of=\"node\"} -5\n# EOF\n";
    assert_eq!(text, expected);
}
