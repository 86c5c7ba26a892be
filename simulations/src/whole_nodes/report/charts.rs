//! Time series charts of client traffic.
use super::canvas::{Band, Canvas};
use super::span::TimeRange;
use crate::harness::history::{BUCKET_MS, Bucket, History};

/// The height of a chart.
const HEIGHT: f64 = 62.0;
/// How many buckets one point of a curve covers.
const BUCKETS_PER_POINT: usize = 2;

/// One counter of a bucket, and its CSS class.
struct Curve {
    class: &'static str,
    counter: fn(&Bucket) -> u32,
}

struct Chart {
    title: &'static str,
    subtitle: &'static str,
    curves: &'static [Curve],
}

const CHARTS: [Chart; 3] = [
    Chart {
        title: "publications",
        subtitle: "per second; line: sent, filled: acknowledged, red: refused",
        curves: &[
            Curve { class: "filled", counter: |bucket| bucket.acknowledged },
            Curve { class: "curve", counter: |bucket| bucket.sent },
            Curve { class: "bad", counter: |bucket| bucket.refused },
        ],
    },
    Chart {
        title: "deliveries",
        subtitle: "per second; publications that clients received, including recovered ones",
        curves: &[Curve { class: "filled", counter: |bucket| bucket.received }],
    },
    Chart {
        title: "clients",
        subtitle: "per second; filled: positions resumed, line: connections, red: gaps announced",
        curves: &[
            Curve { class: "filled", counter: |bucket| bucket.resumed },
            Curve { class: "curve", counter: |bucket| bucket.connections },
            Curve { class: "bad", counter: |bucket| bucket.gaps },
        ],
    },
];

pub(super) fn draw(history: &History, canvas: &mut Canvas) {
    let interval_ms = BUCKET_MS * BUCKETS_PER_POINT as u64;
    let points_per_second = 1_000.0 / interval_ms as f64;
    for Chart { title, subtitle, curves } in CHARTS {
        let values = |curve: &Curve| {
            let chunks = history.buckets.chunks(BUCKETS_PER_POINT);
            chunks
                .map(|buckets| {
                    f64::from(buckets.iter().map(curve.counter).sum::<u32>()) * points_per_second
                })
                .collect()
        };
        let curves: Vec<(&str, Vec<f64>)> = curves.iter().map(|c| (c.class, values(c))).collect();
        let max = curves.iter().flat_map(|(_, values)| values).fold(1.0, |a: f64, b| a.max(*b));
        canvas.title(title, &format!("{subtitle}; up to {max:.0}"));
        canvas.row("", HEIGHT, |canvas, y, height| {
            canvas.bar(
                "ground",
                TimeRange { from_ms: 0, to_ms: canvas.end_ms() },
                Band { y, height },
                title,
            );
            for (class, values) in &curves {
                canvas.curve(class, interval_ms, values, max, Band { y, height });
            }
        });
    }
}
