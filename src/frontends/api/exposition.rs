//! The exposition formats of `/metrics`: OpenMetrics by default, and the older Prometheus text format for scrapers that
//! prefer it.
use axum::http::{HeaderMap, header};

/// An exposition format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum MetricsFormat {
    /// OpenMetrics 1.0.0, the default.
    OpenMetrics,
    /// The Prometheus text format, version 0.0.4.
    Text,
}

impl MetricsFormat {
    /// Picks the format that the `Accept` header prefers. Defaults to OpenMetrics.
    pub(super) fn negotiate(headers: &HeaderMap) -> Self {
        let ranges: Vec<&str> = headers
            .get_all(header::ACCEPT)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .flat_map(|value| value.split(','))
            .collect();
        let quality_of = |kind, subtype| quality(&ranges, kind, subtype);
        match quality_of("text", "plain") > quality_of("application", "openmetrics-text") {
            true => Self::Text,
            false => Self::OpenMetrics,
        }
    }

    pub(super) fn content_type(self) -> &'static str {
        match self {
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Self::Text => "text/plain; version=0.0.4; charset=utf-8",
        }
    }

    /// Converts OpenMetrics text into this format.
    pub(super) fn convert(self, open_metrics: String) -> String {
        match self {
            Self::OpenMetrics => open_metrics,
            Self::Text => to_text_format(&open_metrics),
        }
    }
}

/// Returns the quality value of a media type, from the most specific matching range (RFC 9110, 12.5.1).
fn quality(ranges: &[&str], kind: &str, subtype: &str) -> f32 {
    let matching = ranges.iter().filter_map(|range| {
        let mut parts = range.split(';').map(str::trim);
        let (range_kind, range_subtype) = parts.next()?.split_once('/')?;
        let specificity = match (range_kind, range_subtype) {
            ("*", "*") => 1,
            (it, "*") if it.eq_ignore_ascii_case(kind) => 2,
            (it, sub) if it.eq_ignore_ascii_case(kind) && sub.eq_ignore_ascii_case(subtype) => 3,
            _ => return None,
        };
        let quality = parts.find_map(|part| part.strip_prefix("q=").or(part.strip_prefix("Q=")));
        Some((specificity, quality.map_or(Some(1.0), |text| text.parse().ok())?))
    });
    matching.max_by_key(|(specificity, _)| *specificity).map_or(0.0, |(_, quality)| quality)
}

/// In the text format, `HELP` and `TYPE` lines use the name of the samples, and some metric types don't exist.
fn to_text_format(open_metrics: &str) -> String {
    let mut text = String::with_capacity(open_metrics.len());
    let mut help = "";
    for line in open_metrics.lines() {
        let mut tokens = line.splitn(4, ' ');
        match (tokens.next(), tokens.next(), tokens.next(), tokens.next()) {
            (Some("#"), Some("HELP"), Some(_), tokens) => help = tokens.unwrap_or_default(),
            (Some("#"), Some("TYPE"), Some(name), Some(kind)) => {
                let (suffix, kind) = match kind {
                    "counter" => ("_total", kind),
                    "info" => ("_info", "gauge"),
                    "unknown" => ("", "untyped"),
                    _ => ("", kind),
                };
                text += &format!("# HELP {name}{suffix} {help}\n# TYPE {name}{suffix} {kind}\n");
            }
            (Some("#"), ..) => {}
            _ => text.extend([line, "\n"]),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;
    use prometheus_client::metrics::counter::Counter;
    use prometheus_client::metrics::gauge::Gauge;
    use prometheus_client::metrics::info::Info;
    use prometheus_client::registry::Registry;

    use super::*;

    fn negotiate(accept: &str) -> MetricsFormat {
        let headers = [(header::ACCEPT, accept.parse().expect("a value"))];
        MetricsFormat::negotiate(&headers.into_iter().collect())
    }

    #[test]
    fn the_text_format_is_used_only_if_the_request_prefers_it() {
        assert_eq!(MetricsFormat::negotiate(&HeaderMap::new()), MetricsFormat::OpenMetrics);
        let prometheus = "application/openmetrics-text;version=1.0.0;q=0.6,text/plain;version=0.0.4;q=0.5,*/*;q=0.4";
        let browser = "text/html,application/xhtml+xml,*/*;q=0.8";
        for accept in [prometheus, browser, "*/*", "", "image/png", "text/plain;q=x"] {
            assert_eq!(negotiate(accept), MetricsFormat::OpenMetrics, "{accept}");
        }
        let telegraf = "application/vnd.google.protobuf;q=0.7,text/plain;version=0.0.4;q=0.3";
        for accept in [telegraf, "text/plain", "Text/*", "text/plain, */*;q=0.1"] {
            assert_eq!(negotiate(accept), MetricsFormat::Text, "{accept}");
        }
    }

    #[test]
    fn the_text_format_has_its_own_names_and_types() {
        let mut registry = Registry::default();
        registry.register("calls", "Calls", Counter::<u64>::default());
        registry.register("level", "A level", Gauge::<i64>::default());
        registry.register("build", "The build", Info::new([("version", "1 2")]));
        let mut text = String::new();
        encode(&mut text, &registry).expect("text");
        let expected = "# HELP calls_total Calls.\n# TYPE calls_total counter\ncalls_total 0\n\
                        # HELP level A level.\n# TYPE level gauge\nlevel 0\n\
                        # HELP build_info The build.\n# TYPE build_info gauge\nbuild_info{version=\"1 2\"} 1\n";
        assert_eq!(MetricsFormat::Text.convert(text.clone()), expected);
        assert_eq!(MetricsFormat::OpenMetrics.convert(text.clone()), text);
    }
}
