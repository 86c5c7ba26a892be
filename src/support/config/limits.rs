//! Per-client limits. Applications can run into them, so they are configurable. The top of each range is what the rest
//! of the node is designed for; the descriptions of the settings state the cost.
use super::declaration::declare_settings;
use super::size::ByteSize;

/// Bytes of commands that may be buffered until the connect reply, in addition to one publication.
const BUFFERED_EXTRA_BYTES: usize = 64 << 10;
/// Size of a subscribe command with a typical channel name and position.
const SUBSCRIBE_BYTES: usize = 256;

declare_settings! {
    /// The limits per connection and per publication.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct ClientLimits in "client.", const defaults {
        /// Maximum number of subscriptions that a connection makes itself, plus one for the user's inbox; excess
        /// subscriptions get error 106. A token may list as many further channels, and a user may have 100 stored
        /// subscriptions. A client resubscribes to all its channels whenever it connects, so thousands of clients with
        /// hundreds of channels take long to reconnect.
        pub channels_max: u32 = 128 =>
            allowed("a whole number from 2 to 1000"), check(|n| (2..=1000).contains(n)), reloadable;
        /// Maximum number of in-flight requests per connection, but at least `client.channels_max`; the node executes
        /// further requests when earlier ones complete. All clients of a node share a total of 65536, so with a high
        /// limit a few busy clients can starve the others.
        pub requests_max: u32 = 256 =>
            allowed("a whole number from 16 to 4096"), check(|n| (16..=4096).contains(n)),
            reloadable;
        /// Commands per second that the node executes for one connection; excess commands wait. The burst size is twice
        /// this rate, and at least 2000. A thread handles about 100,000 commands per second.
        pub commands_per_second: u32 = 1000 =>
            allowed("a whole number from 1 to 100000"), check(|n| (1..=100_000).contains(n)),
            reloadable;
        /// Maximum length of a user id in bytes; a client with a longer id is disconnected with close code 3500. An id
        /// of more than 254 bytes doesn't fit into a channel name, so such a user has no inbox: no status, no
        /// attributes, and no subscriptions through the server API.
        pub user_bytes_max: u32 = 254 =>
            allowed("a whole number from 1 to 1024"), check(|n| (1..=1024).contains(n)), reloadable;
        /// Maximum number of publications in one history reply to a client; the client fetches the next page with
        /// `since`.
        pub history_max: u32 = 300 =>
            allowed("a whole number from 1 to 300"), check(|n| (1..=300).contains(n)), reloadable;
        /// Maximum number of missed publications per channel that a reconnecting client can recover. If it missed more,
        /// it receives none and `recovered: false`, and reloads its state. Beyond 300, the node reads the history in
        /// pages, as fast as the client receives them.
        pub recovery_max: u32 = 300 =>
            allowed("a whole number from 1 to 100000"),
            check(|n| (1..=100_000).contains(n)),
            reloadable;
        /// Maximum bytes of publications queued for a slow consumer, but at least twice `message_max`; the channel
        /// option `slow_reader` decides what happens beyond that. A lower limit saves memory when many clients are
        /// slow, but disconnects briefly stalled clients sooner. A change applies only to new connections.
        pub unread_max: ByteSize = ByteSize(1 << 20) =>
            allowed("a size from 64KiB to 1MiB"),
            check(|size| (64 << 10..=1 << 20).contains(&size.0)), reloadable;
        /// Maximum size of a publication through the server API and of a client command; a client's publication is part
        /// of a command. Larger ones get error 106. Many queues for clients and other nodes are limited in bytes, so
        /// they hold fewer publications if these are larger.
        pub message_max: ByteSize = ByteSize(64 << 10) =>
            key("message_max"), allowed("a size from 1KiB to 256KiB, or a number of bytes"),
            check(|size| (1 << 10..=256 << 10).contains(&size.0)), reloadable, cluster_wide;
    }
}

impl ClientLimits {
    /// The default limits.
    pub const DEFAULT: Self = Self::defaults();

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

    /// Burst size for a connection's JWT verifications. A client starts with one token per channel, and these may all
    /// expire together soon afterwards.
    pub fn jwt_verifications_burst(&self) -> u64 {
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

    /// Maximum bytes of commands buffered until the connect reply: SDKs send a client's subscribe commands together
    /// with the connect command.
    pub fn buffered_command_bytes(&self) -> usize {
        (self.message_bytes() + BUFFERED_EXTRA_BYTES).max(self.channels() * SUBSCRIBE_BYTES)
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
            assert!(limits.jwt_verifications_burst() as usize >= 2 * limits.channels());
        }
        assert_eq!(
            (
                ClientLimits::DEFAULT.buffered_command_bytes(),
                ClientLimits::DEFAULT.jwt_verifications_burst()
            ),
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
