//! Validates the references from settings to hooks.
use crate::{Config, HookName};

impl Config {
    /// All settings that refer to a hook, with their keys.
    fn hook_names(&self) -> Vec<(String, &HookName)> {
        let client = &self.client;
        let mut names = vec![
            ("client.connect_hook".to_owned(), &client.connect_hook),
            ("client.refresh_hook".to_owned(), &client.refresh_hook),
            ("client.status_hook".to_owned(), &client.status_hook),
            ("client.rpc_hook".to_owned(), &client.rpc_hook),
            ("client.send_hook".to_owned(), &client.send_hook),
            ("gatewayworker.connect_hook".to_owned(), &self.gatewayworker.connect_hook),
            ("events.hook".to_owned(), &self.events.hook),
        ];
        for app in &self.pusher.apps.0 {
            let key = |field| format!("{field}` of the app `{}", app.id);
            names.extend(app.webhooks.0.iter().map(|it| (key("webhooks"), &it.hook)));
            names.push((key("user_webhooks"), &app.user_webhooks));
        }
        let named = self.channels.namespaces.iter();
        let named = named.map(|(name, namespace)| (format!("namespaces.{name}"), namespace));
        for (table, namespace) in named.chain([
            ("channels".to_owned(), &self.channels.without_namespace),
            ("inbox".to_owned(), &self.channels.inbox),
        ]) {
            names.extend([
                (format!("{table}.subscribe_hook"), &namespace.subscribe_hook),
                (format!("{table}.sub_refresh_hook"), &namespace.sub_refresh_hook),
                (format!("{table}.publish_hook"), &namespace.publish_hook),
            ]);
        }
        names
    }

    /// Contradictions between hooks and the settings that refer to them.
    pub(super) fn hook_conflicts(&self, problems: &mut Vec<String>) {
        for (key, name) in self.hook_names() {
            if name.get().is_some() && self.hook(name).is_none() {
                problems
                    .push(format!("`{key}` is \"{name}\", but none of the `hooks` has this name"));
            }
        }
        for (key, name) in [
            ("subscribe_hook", &self.channels.inbox.subscribe_hook),
            ("sub_refresh_hook", &self.channels.inbox.sub_refresh_hook),
        ] {
            if name.get().is_some() {
                problems.push(format!(
                    "`inbox.{key}` is never called: the server subscribes each user"
                ));
            }
        }
        if let Some(hook) = self.hook(&self.client.connect_hook)
            && hook.timeout >= self.client.auth_timeout
        {
            problems.push(format!(
                "`timeout` of the hook {:?} must be shorter than `client.auth_timeout`, after which unauthenticated clients are disconnected",
                hook.name
            ));
        }
    }

    /// Warns of cross-site WebSocket hijacking: browsers send cookies regardless of which site opens the connection.
    pub(super) fn hook_warning(&self) -> Option<String> {
        let hook = self.hook(&self.client.connect_hook)?;
        let has_cookies = hook.http_headers.iter().any(|header| header == "cookie");
        let allows_all_origins = self.client.allowed_origins.iter().any(|origin| origin == "*");
        (has_cookies && allows_all_origins).then(|| {
            format!(
                "`client.allowed_origins` has \"*\", and the hook {:?} forwards cookies: any site can connect on behalf of its visitors",
                hook.name
            )
        })
    }
}
