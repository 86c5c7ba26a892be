//! The metric `orbweb_findings`. Findings are about the whole cluster, so a scrape asks the other nodes for their reports.
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::health_rules::{RULES, Rule};
use crate::problems::{Finding, findings};
use crate::{BackupRecord, NodeContext};
use orbweb_runtime::metrics::{Encoder, Metrics, gauge, labelled};

/// `/metrics` needs no key, so its callers must not be able to flood the links.
const CACHE_TTL: Duration = Duration::from_secs(1);

/// The findings of the last scrape, and their time.
#[derive(Default)]
pub(crate) struct FindingsCache(Mutex<Option<(Arc<FindingsMetric>, Instant)>>);

impl FindingsCache {
    pub(crate) async fn get(&self, context: &dyn NodeContext) -> Arc<FindingsMetric> {
        let mut cached = self.0.lock().await;
        if let Some((metric, at)) = &*cached
            && at.elapsed() < CACHE_TTL
        {
            return metric.clone();
        }

        let nodes = context.cluster().await;
        let last_backup_ms = BackupRecord::of_cluster(&nodes).and_then(|it| it.succeeded_ms);
        let metric = Arc::new(FindingsMetric { findings: findings(&nodes), last_backup_ms });
        *cached = Some((metric.clone(), Instant::now()));
        metric
    }
}

pub(crate) struct FindingsMetric {
    findings: Vec<Finding>,
    last_backup_ms: Option<u64>,
}

impl Metrics for FindingsMetric {
    fn encode(&self, encoder: &mut Encoder<'_>) {
        let series = RULES.iter().map(|Rule { name: rule, severity, .. }| {
            let count = self.findings.iter().filter(|finding| finding.rule == *rule).count();
            ([("rule", *rule), ("severity", severity.as_str())], gauge(count))
        });
        orbweb_runtime::metrics! { encoder,
            /// Findings of each health rule in the whole cluster. Above 0: see orbweb doctor
            "orbweb_findings" => labelled(series),
            /// Unix time in seconds at which the last scheduled backup of the cluster succeeded; 0 if none has
            "orbweb_backup_last_success_timestamp" => gauge(self.last_backup_ms.unwrap_or(0) / 1_000),
        }
    }
}
