//! Formats errors and names for metrics and the log.
use orbweb_client::store::StoreError;

/// Names and unknown commands are truncated to this length in the log.
pub(super) const LOGGED_BYTES_MAX: usize = 64;

/// The metric label of a store error.
pub(super) fn error_label(error: StoreError) -> &'static str {
    match error {
        StoreError::Limit(_) | StoreError::TooLarge | StoreError::TooManyMembers(_) => "too_long",
        StoreError::NoMemory => "no_memory",
        StoreError::NoDisk => "no_disk",
        StoreError::NoReplica => "no_replica",
        StoreError::NotServing | StoreError::LayoutChanged | StoreError::Converting => {
            "not_serving"
        }
        StoreError::Busy | StoreError::ReadTimeout | StoreError::OutcomeUnknown => "no_answer",
    }
}

/// Truncates a name for the log.
pub(super) fn name_for_log(name: &[u8]) -> String {
    String::from_utf8_lossy(&name[..name.len().min(LOGGED_BYTES_MAX)]).into_owned()
}
