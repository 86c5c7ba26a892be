//! Channel permissions of clients. Sessions call [`Namespace::permits`] before they execute a command. Options that end
//! in `_for_client`, `_for_subscriber` and `_for_anonymous` have the same meaning as in Centrifugo. The short options,
//! such as `allow_publish`, apply to all subscribers, including anonymous ones.
use super::channels::Namespace;
pub use super::grants::{Grantees, Permissions};
use orbweb_protocol::channel::Channel;

/// An operation on a channel that a client needs permission for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Permission {
    /// Subscribe to the channel.
    Subscribe,
    /// Publish to the channel.
    Publish,
    /// Query presence.
    Presence,
    /// Read history.
    History,
}

/// The client that requests an operation.
#[derive(Clone, Copy, Debug)]
pub struct Requester<'a> {
    /// The user id; empty = anonymous.
    pub user: &'a str,
    /// Whether the client is subscribed to the channel.
    pub subscribed: bool,
}

/// Why an operation is denied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Denied {
    /// This option would allow it, but isn't set.
    OptionNotSet(&'static str),
    /// No channel option would allow it for this client.
    Never(&'static str),
}

const LIMITED_TO_OTHER_USERS: Denied = Denied::Never("the channel's name limits it to other users");

impl Namespace {
    /// Checks whether a client may perform an operation on a channel of this namespace.
    pub fn permits(
        &self,
        permission: Permission,
        channel: &Channel,
        client: Requester<'_>,
    ) -> Result<(), Denied> {
        match permission {
            Permission::Subscribe => self.permits_subscribe(channel, client.user),
            Permission::Publish if channel.inbox_user().is_some() => {
                self.permits_inbox_publish(client)
            }
            _ => self.permits_operation(permission, channel, client),
        }
    }

    fn permits_subscribe(&self, channel: &Channel, user: &str) -> Result<(), Denied> {
        if channel.inbox_user().is_some() {
            let reason = "an inbox is subscribed by the server, for its user alone";
            return Err(Denied::Never(reason));
        }
        let Grant { to_subscribers: to_all, grantees, options } =
            self.grant_for(Permission::Subscribe);
        let to_listed_users = self.rights.named_users && channel.as_str().contains('#');
        let to_client = grantees.clients && grantees.applies_to(user);
        if !(to_all || to_listed_users || to_client) {
            return Err(Denied::OptionNotSet(options[usize::from(grantees.clients)]));
        }
        if channel.allows_user(user) { Ok(()) } else { Err(LIMITED_TO_OTHER_USERS) }
    }

    /// Checks publishing to an inbox. Only its user is ever subscribed to it, but others may be allowed to publish
    /// there.
    fn permits_inbox_publish(&self, client: Requester<'_>) -> Result<(), Denied> {
        let Grant { to_subscribers, grantees, options } = self.grant_for(Permission::Publish);
        let to_all = to_subscribers || grantees.clients;
        let to_own_inbox = grantees.subscribers && client.subscribed;
        if !(to_all || to_own_inbox) {
            return Err(Denied::OptionNotSet(options[0]));
        }
        if client.user.is_empty() {
            return Err(Denied::Never("anonymous clients may not publish to inboxes"));
        }
        Ok(())
    }

    fn permits_operation(
        &self,
        permission: Permission,
        channel: &Channel,
        client: Requester<'_>,
    ) -> Result<(), Denied> {
        let Grant { to_subscribers, grantees, options } = self.grant_for(permission);
        let applies = grantees.applies_to(client.user);
        let to_subscribers = to_subscribers || (grantees.subscribers && applies);
        if to_subscribers && client.subscribed {
            return Ok(());
        }
        if grantees.clients && applies {
            return if channel.allows_user(client.user) {
                Ok(())
            } else {
                Err(LIMITED_TO_OTHER_USERS)
            };
        }
        if to_subscribers {
            return Err(Denied::Never("only subscribers of the channel may do this"));
        }
        Err(Denied::OptionNotSet(options[usize::from(grantees.clients || grantees.subscribers)]))
    }

    /// The clients that have a permission.
    fn grant_for(&self, permission: Permission) -> Grant {
        let Permissions { subscribe, publish, presence, history, .. } = self.rights;
        let (to_subscribers, grantees, options) = match permission {
            Permission::Subscribe => (
                self.allow_subscribe,
                subscribe,
                ["allow_subscribe", "allow_subscribe_for_anonymous"],
            ),
            Permission::Publish => {
                (self.allow_publish, publish, ["allow_publish", "allow_publish_for_anonymous"])
            }
            Permission::Presence => {
                (self.allow_presence, presence, ["allow_presence", "allow_presence_for_anonymous"])
            }
            Permission::History => {
                (self.allow_history, history, ["allow_history", "allow_history_for_anonymous"])
            }
        };
        Grant { to_subscribers, grantees, options }
    }
}

/// The grantees of a permission, according to the short option and the options with Centrifugo's names.
struct Grant {
    /// The short option, such as `allow_publish`. For `allow_subscribe`, it applies to all clients.
    to_subscribers: bool,
    grantees: Grantees,
    /// The option to name in a denial: in general, and if the client is denied only because it is anonymous.
    options: [&'static str; 2],
}

impl Grantees {
    /// Whether the grant applies to this user; an empty id means an anonymous client.
    fn applies_to(self, user: &str) -> bool {
        self.anonymous || !user.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALICE: Requester<'_> = Requester { user: "alice", subscribed: false };
    const ANONYMOUS: Requester<'_> = Requester { user: "", subscribed: false };
    const OPERATIONS: [Permission; 3] =
        [Permission::Publish, Permission::Presence, Permission::History];

    fn channel(name: &str) -> Channel {
        Channel::parse(name).expect("a short name")
    }

    fn subscribed(client: Requester<'static>) -> Requester<'static> {
        Requester { subscribed: true, ..client }
    }

    /// A namespace that grants publish, presence and history to these clients.
    fn granting(grantees: Grantees) -> Namespace {
        let rights = Permissions {
            publish: grantees,
            presence: grantees,
            history: grantees,
            ..Permissions::default()
        };
        Namespace { rights, ..Namespace::default() }
    }

    #[test]
    fn the_short_options_apply_to_all_subscribers() {
        let namespace = Namespace {
            allow_publish: true,
            allow_presence: true,
            allow_history: true,
            ..Namespace::default()
        };
        for permission in OPERATIONS {
            for client in [ALICE, ANONYMOUS] {
                let a = channel("a");
                assert_eq!(namespace.permits(permission, &a, subscribed(client)), Ok(()));
                let refused = namespace.permits(permission, &a, client);
                assert!(
                    matches!(refused, Err(Denied::Never(reason)) if reason.contains("subscribers"))
                );
            }
        }
    }

    #[test]
    fn a_grant_to_clients_needs_no_subscription_and_one_to_subscribers_does() {
        let a = channel("a");
        let to_clients = granting(Grantees { clients: true, ..Grantees::default() });
        let to_subscribers = granting(Grantees { subscribers: true, ..Grantees::default() });
        for permission in OPERATIONS {
            assert_eq!(to_clients.permits(permission, &a, ALICE), Ok(()));
            assert_eq!(to_subscribers.permits(permission, &a, subscribed(ALICE)), Ok(()));
            assert!(to_subscribers.permits(permission, &a, ALICE).is_err());
            let nothing = Namespace::default().permits(permission, &a, subscribed(ALICE));
            assert!(
                matches!(nothing, Err(Denied::OptionNotSet(option)) if !option.contains("_for_"))
            );
        }
    }

    #[test]
    fn grants_apply_to_anonymous_clients_only_if_enabled() {
        let a = channel("a");
        for grantees in [
            Grantees { clients: true, ..Grantees::default() },
            Grantees { subscribers: true, ..Grantees::default() },
        ] {
            for permission in OPERATIONS {
                let refused = granting(grantees).permits(permission, &a, subscribed(ANONYMOUS));
                let named = |option: &str| option.ends_with("_for_anonymous");
                assert!(matches!(refused, Err(Denied::OptionNotSet(option)) if named(option)));
                let anonymous = Grantees { anonymous: true, ..grantees };
                assert_eq!(
                    granting(anonymous).permits(permission, &a, subscribed(ANONYMOUS)),
                    Ok(())
                );
            }
        }
        let alone = granting(Grantees { anonymous: true, ..Grantees::default() });
        assert!(alone.permits(Permission::Publish, &a, subscribed(ANONYMOUS)).is_err());
    }

    #[test]
    fn a_grant_to_clients_excludes_channels_limited_to_other_users() {
        let namespace = granting(Grantees { clients: true, anonymous: true, subscribers: false });
        for permission in OPERATIONS {
            assert_eq!(namespace.permits(permission, &channel("talk#alice,bob"), ALICE), Ok(()));
            assert_eq!(
                namespace.permits(permission, &channel("talk#bob"), ALICE),
                Err(LIMITED_TO_OTHER_USERS)
            );
            assert_eq!(
                namespace.permits(permission, &channel("talk#bob"), ANONYMOUS),
                Err(LIMITED_TO_OTHER_USERS)
            );
        }
        let bobs = channel("#bob");
        assert_eq!(
            namespace.permits(Permission::History, &bobs, ALICE),
            Err(LIMITED_TO_OTHER_USERS)
        );
        assert_eq!(
            namespace.permits(Permission::Publish, &bobs, ALICE),
            Ok(()),
            "others may publish to an inbox"
        );
        assert!(namespace.permits(Permission::Publish, &bobs, ANONYMOUS).is_err());
        let own = granting(Grantees { subscribers: true, ..Grantees::default() });
        assert!(own.permits(Permission::Publish, &bobs, ALICE).is_err());
        assert_eq!(own.permits(Permission::Publish, &channel("#alice"), subscribed(ALICE)), Ok(()));
    }

    #[test]
    fn subscribing_can_be_granted_to_listed_users_all_users_or_everyone() {
        let may = |namespace: &Namespace, name: &str, client| {
            namespace.permits(Permission::Subscribe, &channel(name), client).is_ok()
        };
        let with = |rights| Namespace { rights, ..Namespace::default() };
        let clients = Grantees { clients: true, ..Grantees::default() };
        let users = with(Permissions { subscribe: clients, ..Permissions::default() });
        let named = with(Permissions { named_users: true, ..Permissions::default() });
        let all = Namespace { allow_subscribe: true, ..Namespace::default() };
        for (namespace, plain, anonymous, own) in [
            (&users, true, false, true),
            (&named, false, false, true),
            (&all, true, true, true),
            (&Namespace::default(), false, false, false),
        ] {
            assert_eq!(may(namespace, "a", ALICE), plain);
            assert_eq!(may(namespace, "a", ANONYMOUS), anonymous);
            assert_eq!(may(namespace, "talk#alice", ALICE), own);
            assert!(!may(namespace, "talk#bob", ALICE) && !may(namespace, "talk#bob", ANONYMOUS));
            assert!(!may(namespace, "#alice", ALICE), "the server subscribes users to their inbox");
        }
    }
}
