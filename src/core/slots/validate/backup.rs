//! Validates the operations that restore a backup.
use super::{InvalidFrame, TTL_MS_MAX, check_user_change, ensure};
use orbweb_protocol::backup::Restore;
use orbweb_protocol::channel::Channel;

pub(super) fn check_restore(channel: &Channel, restore: &Restore) -> Result<(), InvalidFrame> {
    match restore {
        Restore::Publication { ttl_ms, .. } => {
            ensure(*ttl_ms <= TTL_MS_MAX, InvalidFrame::OutOfRange)
        }
        Restore::User(change) => {
            ensure(change.is_tracked() && !change.is_tombstone(), InvalidFrame::User)?;
            check_user_change(channel, change)
        }
    }
}
