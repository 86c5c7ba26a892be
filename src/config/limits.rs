//! How much one client may ask of a node. Applications meet these limits, so operators can move them. The upper
//! end of each range is what the rest of a node is made for; the knobs say what it costs.
use super::size::ByteSize;

/// Bytes of commands that may wait for the connect reply beside one publication.
const BUFFERED_EXTRA_BYTES: usize = 64 << 10;
/// Bytes of a subscribe command with a channel name and a position of usual length.
const SUBSCRIBE_BYTES: usize = 256;

/// The limits of one connection, and of one publication.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClientLimits {
    /// Channels of a connection, server-side ones included.
    pub channels_max: u32,
    /// Requests of a connection that wait for an answer; see [`ClientLimits::requests`].
    pub requests_max: u32,
    /// Commands of a connection a second; see [`ClientLimits::commands_burst`].
    pub commands_per_second: u32,
    /// Bytes of a user id.
    pub user_bytes_max: u32,
    /// Publications in one answer to `history`.
    pub history_max: u32,
    /// Publications that a client can have missed in a channel and still recover.
    pub recovery_max: u32,
    /// Bytes that may wait for a client; see [`ClientLimits::unread_bytes`].
    pub unread_max: ByteSize,
    /// Bytes of a client's command, and of a publication by the server API.
    pub message_max: ByteSize,
}

impl ClientLimits {
    /// The limits of a node whose configuration names none.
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

    /// Channels of a connection.
    pub fn channels(&self) -> usize {
        self.channels_max as usize
    }

    /// Requests of a connection that may wait. SDKs subscribe to all channels at once, so there is always room
    /// for that.
    pub fn requests(&self) -> usize {
        self.requests_max.max(self.channels_max) as usize
    }

    /// Commands that a connection may send at once. A low rate doesn't lower this number: clients that have
    /// just connected send many.
    pub fn commands_burst(&self) -> u32 {
        2 * self.commands_per_second.max(Self::DEFAULT.commands_per_second)
    }

    /// Tokens that a connection may send at once. A page begins with one for each of its channels, and they may all end
    /// together soon after.
    pub fn tokens_burst(&self) -> u64 {
        2 * u64::from(self.channels_max.max(Self::DEFAULT.channels_max))
    }

    /// Bytes of a command or a publication.
    pub fn message_bytes(&self) -> usize {
        usize::try_from(self.message_max.0).unwrap_or(usize::MAX)
    }

    /// Bytes that may wait for a client. A publication of the greatest length always has room, whatever the client says
    /// about itself in it.
    pub fn unread_bytes(&self) -> usize {
        let configured = usize::try_from(self.unread_max.0).unwrap_or(usize::MAX);
        configured.max(2 * self.message_bytes())
    }

    /// Bytes of commands that may wait for the connect reply: SDKs send the subscribes of a page with the
    /// connect command.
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
