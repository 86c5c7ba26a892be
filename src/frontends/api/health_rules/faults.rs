//! The rules about the faults that nodes report: what each means to users, and its remedy.
use std::collections::BTreeMap;

use super::{Problem, with_diagnostics};
use crate::NodeReport;
use orbweb_runtime::faults::Fault;

/// A fault that a rule reports.
pub(crate) struct Case {
    fault: Fault,
    /// If empty, all subjects that no other case names.
    subjects: &'static [&'static str],
    effect: &'static str,
    remedy: &'static str,
}

pub(super) const REFUSING: &[Case] = &[
    Case {
        fault: Fault::RemovedKey,
        subjects: &[],
        effect: "a backend is locked out",
        remedy: "give it a current key, or put the old one back and reload; if the key has leaked, restart the node",
    },
    Case {
        fault: Fault::LowMemory,
        subjects: &[],
        effect: "memory is full",
        remedy: "raise `memory_max`, add nodes, or lower `history_size` or `history_ttl`",
    },
    Case {
        fault: Fault::WritesRefused,
        subjects: &[],
        effect: "writes are refused for lack of memory",
        remedy: "raise `memory_max` and `values.memory_max`, delete keys, or declare `values.caches`",
    },
    Case {
        fault: Fault::ClientsRefused,
        subjects: &["accept", "connections", "files"],
        effect: "no more clients can connect",
        remedy: "raise `client.connections_max` and the open file limit, or add nodes",
    },
    Case {
        fault: Fault::ClientsRefused,
        subjects: &["no_worker"],
        effect: "clients find no worker",
        remedy: "start your application's workers",
    },
    Case {
        fault: Fault::ProcessesRefused,
        subjects: &["too_many", "no_memory", "no_disk"],
        effect: "application processes are refused",
        remedy: "raise the port's `connections_max`, or add memory or disk space",
    },
];

pub(super) const OUTBOX: &[Case] = &[Case {
    fault: Fault::OutboxStalled,
    subjects: &[],
    effect: "the outbox stands still",
    remedy: "check the database and `outbox.database`",
}];

pub(super) const RELOAD: &[Case] = &[
    Case {
        fault: Fault::NotReloaded,
        subjects: &[],
        effect: "the old configuration, with its keys, still applies",
        remedy: "correct the file, and reload",
    },
    Case {
        fault: Fault::NotRestarted,
        subjects: &[],
        effect: "the next start would fail",
        remedy: "correct the file or the binary, and reload or restart",
    },
];

pub(super) const BACKUP: &[Case] = &[Case {
    fault: Fault::BackupFailed,
    subjects: &[],
    effect: "the last scheduled backup has failed, as recorded",
    remedy: "remove the cause, and run that job again",
}];

pub(super) const DATA_LOSS: &[Case] = &[
    Case {
        fault: Fault::ReplicasLost,
        subjects: &[],
        effect: "slots have lost all replicas",
        remedy: "bring those nodes back, or restore a backup; then set `zone`, or raise `copies`",
    },
    Case {
        fault: Fault::DataDamaged,
        subjects: &["true"],
        effect: "files in `data_dir` are damaged",
        remedy: "check the disk; if no other node had the data, restore a backup",
    },
    Case {
        fault: Fault::MergeConflicts,
        subjects: &[],
        effect: "a merge has dropped writes to keys",
        remedy: "check your application's locks and counters",
    },
    Case {
        fault: Fault::PublicationsDropped,
        subjects: &[],
        effect: "publications without history were dropped",
        remedy: "look for a node that was slow or cut off",
    },
    Case {
        fault: Fault::ProcessesRefused,
        subjects: &["job_lost", "events_lost"],
        effect: "jobs or messages between processes were dropped",
        remedy: "look for a node that was slow or cut off",
    },
    Case {
        fault: Fault::RowsRefused,
        subjects: &[],
        effect: "rows of the outbox were refused",
        remedy: "correct them: their column `error` has the reason",
    },
    Case {
        fault: Fault::PartialWrites,
        subjects: &[],
        effect: "writes to several slots have failed halfway",
        remedy: "check these keys, and keep them in one slot",
    },
];

pub(super) const CERTIFICATES: &[Case] = &[Case {
    fault: Fault::CertificateUnusable,
    subjects: &[],
    effect: "a certificate is unusable",
    remedy: "replace its files, or correct the clock; the node reads them within 10 s",
}];

pub(super) const DEPENDENCY: &[Case] = &[
    Case {
        fault: Fault::HookFails,
        subjects: &[],
        effect: "a hook fails",
        remedy: "check your backend, and the hook's `url`",
    },
    Case {
        fault: Fault::TokenKeysNotFetched,
        subjects: &[],
        effect: "the keys for tokens can't be fetched",
        remedy: "check the server at `token.jwks_url`",
    },
    Case {
        fault: Fault::TracesNotSent,
        subjects: &[],
        effect: "traces are dropped",
        remedy: "check the collector at `traces.url`",
    },
];

pub(super) const OTHER: &[Case] = &[
    Case {
        fault: Fault::NeedsRestart,
        subjects: &[],
        effect: "changed settings need a restart",
        remedy: "restart one node at a time, or undo the change and reload",
    },
    Case {
        fault: Fault::EngineBusy,
        subjects: &[],
        effect: "the engine is near its limit",
        remedy: "add nodes; if only one is busy, look for a hot channel or key with `orbweb top`",
    },
    Case {
        fault: Fault::ShardOverflow,
        subjects: &[],
        effect: "threads have fallen behind and closed their clients",
        remedy: "add nodes or CPU cores",
    },
    Case {
        fault: Fault::ConversionStalled,
        subjects: &[],
        effect: "a change of the layout stands still",
        remedy: "remove the cause, or go back with `orbweb layout`",
    },
    Case {
        fault: Fault::GatewayHidden,
        subjects: &[],
        effect: "workers can't reach a PHP gateway",
        remedy: "set its `lanIp` to the private address of its machine",
    },
    Case {
        fault: Fault::Panicked,
        subjects: &[],
        effect: "tasks have panicked",
        remedy: "report this bug, with the log event `thread.panicked`",
    },
];

/// Anybody on the network can cause these, so they must wake nobody.
pub(super) const BAD_REQUESTS: &[Case] = &[
    Case {
        fault: Fault::ClientsRefused,
        subjects: &[],
        effect: "a client was refused",
        remedy: "if it is yours, see the log event `client.refused`",
    },
    Case {
        fault: Fault::ProcessesRefused,
        subjects: &[],
        effect: "connections or commands were refused",
        remedy: "if they are yours, see the log event `port.refused`",
    },
    Case {
        fault: Fault::CallsRefused,
        subjects: &[],
        effect: "API calls were refused",
        remedy: "if they are yours, give the caller a key with the permission",
    },
];

impl Case {
    fn matches(&self, reported: &str) -> bool {
        let (name, subject) = reported.split_once(':').unwrap_or((reported, ""));
        let names_it = |case: &Self| case.fault.name() == name && case.subjects.contains(&subject);
        match self.subjects {
            [] => self.fault.name() == name && !REFUSING.iter().chain(DATA_LOSS).any(names_it),
            _ => names_it(self),
        }
    }
}

/// One problem for each fault, with all nodes that have it, and the cause on the first.
pub(crate) fn problems(nodes: &[NodeReport], cases: &[Case]) -> Vec<Problem> {
    let mut faults = BTreeMap::<&str, (Vec<&str>, &str)>::new();
    for (node, diagnostics) in with_diagnostics(nodes) {
        for (name, cause) in &diagnostics.faults {
            faults.entry(name).or_insert((Vec::new(), cause)).0.push(node.name.as_str());
        }
    }

    let problems = faults.into_iter().filter_map(|(name, (nodes, cause))| {
        let Case { effect, remedy, .. } = cases.iter().find(|case| case.matches(name))?;
        Some(Problem::new(format!("{effect} on {} ({cause})", nodes.join(", ")), remedy))
    });
    problems.collect()
}

/// The cases as a table of the manual.
pub(crate) fn table(cases: &[Case]) -> String {
    let rows: Vec<_> =
        cases.iter().map(|it| format!("| {} | {} |\n", it.effect, it.remedy)).collect();
    format!("\n| cause | remedy |\n| --- | --- |\n{}", rows.concat())
}
