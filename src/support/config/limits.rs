//! Per-client limits. Applications can run into them, so they are configurable. The top of each range is what the rest
//! of the node is designed for; the descriptions of the settings state the cost.
use super::size::ByteSize;

/// Bytes of commands that may be buffered until the connect reply, in addition to one publication.
const BUFFERED_EXTRA_BYTES: usize = 64 << 10;
/// Size of a subscribe command with a typical channel name and position.
const SUBSCRIBE_BYTES: usize = 256;

/// The limits per connection and per publication.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClientLimits {
    /// Subscriptions per connection, including server-side ones.
    pub channels_max: u32,
    /// In-flight requests per connection; see [`ClientLimits::requests`].
    pub requests_max: u32,
    /// Command rate per connection; see [`ClientLimits::commands_burst`].
    pub commands_per_second: u32,
    /// Length of a user id in bytes.
    pub user_bytes_max: u32,
    /// Publications in one `history` reply.
    pub history_max: u32,
    /// Missed publications per channel that a client can recover.
    pub recovery_max: u32,
    /// Bytes queued for a client; see [`ClientLimits::unread_bytes`].
    pub unread_max: ByteSize,
    /// Size of a client command, and of a publication through the server API.
    pub message_max: ByteSize,
}

impl ClientLimits {
    /// The default limits.
    pub const DEFAULT: Self = Self {
        channels_max: 128,
        requests_max: 256,
        commands_per_second: 1000,
        user_bytes_max: 254,
        history_max: 300,
        recovery_max: 300,
        unread_max: ByteSize(1 << 20),
        message_max: ByteSize(64 << 10),
    };

    /// Maximum number of subscriptions per connection.
    pub fn channels(&self) -> usize {
        self.channels_max as usize
    }

    /// Maximum number of in-flight requests per connection. SDKs subscribe to all channels at once, so the limit always
    /// allows that.
    pub fn requests(&self) -> usize {
        self.requests_max.max(self.channels_max) as usize
    }

    /// Burst size for a connection's commands. A low rate doesn't reduce it, because clients send many commands right
    /// after connecting.
    pub fn commands_burst(&self) -> u32 {
        2 * self.commands_per_second.max(Self::DEFAULT.commands_per_second)
    }

    /// Burst size for a connection's tokens. A page starts with one token per channel, and these may all expire
    /// together soon afterwards.
    pub fn tokens_burst(&self) -> u64 {
        2 * u64::from(self.channels_max.max(Self::DEFAULT.channels_max))
    }

    /// Maximum size of a command or a publication.
    pub fn message_bytes(&self) -> usize {
        usize::try_from(self.message_max.0).unwrap_or(usize::MAX)
    }

    /// Maximum bytes queued for a client. A publication of the maximum size always fits, whatever client info it
    /// carries.
    pub fn unread_bytes(&self) -> usize {
        let configured = usize::try_from(self.unread_max.0).unwrap_or(usize::MAX);
        configured.max(2 * self.message_bytes())
    }

    /// Maximum bytes of commands buffered until the connect reply: SDKs send a page's subscribe commands together with
    /// the connect command.
    pub fn buffered_command_bytes(&self) -> usize {
        (self.message_bytes() + BUFFERED_EXTRA_BYTES).max(self.channels() * SUBSCRIBE_BYTES)
    }
}

impl Default for ClientLimits {
    fn default() -> Self {
        Self::DEFAULT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_can_subscribe_to_all_its_channels_at_once() {
        for (channels_max, commands_per_second) in [(2, 1), (128, 1000), (1000, 1)] {
            let limits =
                ClientLimits { channels_max, commands_per_second, ..ClientLimits::DEFAULT };
            assert!(limits.requests() >= limits.channels());
            assert!(limits.commands_burst() as usize > limits.channels());
            assert!(limits.buffered_command_bytes() >= limits.channels() * SUBSCRIBE_BYTES);
            assert!(limits.tokens_burst() as usize >= 2 * limits.channels());
        }
        assert_eq!(
            (ClientLimits::DEFAULT.buffered_command_bytes(), ClientLimits::DEFAULT.tokens_burst()),
            (128 << 10, 256)
        );
    }

    #[test]
    fn the_largest_publication_fits_into_the_backlog() {
        let limits = ClientLimits { unread_max: ByteSize(1), ..ClientLimits::DEFAULT };
        assert_eq!(limits.unread_bytes(), 128 << 10);
        assert_eq!(ClientLimits::DEFAULT.unread_bytes(), 1 << 20);
    }
}
