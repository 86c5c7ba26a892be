//! Validates the Pusher apps against each other and against the namespaces.
use crate::web_origin::OriginPattern;
use crate::{Channels, Config, PusherApp};

impl Config {
    /// Warns of allowed origins that can never match.
    pub(super) fn pusher_warnings(&self) -> impl Iterator<Item = String> {
        self.pusher.apps.0.iter().filter_map(|app| {
            let mut listed = app.origins().into_iter().filter(|entry| entry != "*");
            let (entry, reason) =
                listed.find_map(|it| OriginPattern::parse(&it).err().map(|reason| (it, reason)))?;
            Some(format!(
                "`allowed_origins` of the app {:?} has {entry:?}, which can never match: {reason}",
                app.id
            ))
        })
    }

    pub(super) fn pusher_conflicts(&self, problems: &mut Vec<String>) {
        let Channels { namespaces, .. } = &self.channels;
        let apps = &self.pusher.apps.0;
        for PusherApp { id, namespace, .. } in apps {
            if !namespaces.contains_key(namespace) {
                problems.push(format!(
                    "the app {id:?} of `pusher.apps` has the namespace {namespace:?}, but there is no table `[namespaces.{namespace}]`"
                ));
            }
        }
        for (index, app) in apps.iter().enumerate() {
            let has_prefix_of = |other: &PusherApp| app.user_prefix.starts_with(&other.user_prefix);
            let colliding = apps.iter().enumerate().find(|(other_index, other)| {
                let same_namespace = other.namespace == app.namespace;
                if same_namespace {
                    other.user_prefix != app.user_prefix
                } else {
                    *other_index != index && has_prefix_of(other)
                }
            });
            if let Some((_, other)) = colliding {
                problems.push(format!(
                    "the apps {:?} and {:?} of `pusher.apps` would share users with the same ids: give apps with different namespaces a `user_prefix` each, none of which begins with another, and apps with the same namespace the same one",
                    other.id, app.id
                ));
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "id = 1\nkey = \"k\"\nsecret = \"s3cret\"\nnamespace = \"a\"\n";

    fn problems(apps: &str) -> String {
        let text = format!("{apps}\n[namespaces.a]\n[namespaces.b]\n");
        Config::from_toml(&text).map_or_else(|error| error.to_string(), |_| String::new())
    }

    #[test]
    fn an_app_is_read_and_its_secret_is_never_shown() {
        let config = Config::from_toml(&format!("[[pusher.apps]]\n{ONE}[namespaces.a]"));
        let config = config.expect("valid");
        let app = &config.pusher.apps.0[0];
        assert_eq!((&*app.id, app.secret.expose(), app.client_events), ("1", "s3cret", false));
        assert!(!config.to_toml().contains("s3cret"));
        let invalid = problems(&format!("[[pusher.apps]]\n{ONE}typo = 1"));
        assert!(invalid.contains("no field `typo`") && !invalid.contains("s3cret"), "{invalid}");
    }

    #[test]
    fn a_host_name_allows_its_origins_with_any_scheme_and_port() {
        let origins = r#"allowed_origins = ["shop.example", "*.blog.example"]"#;
        let config = Config::from_toml(&format!("[[pusher.apps]]\n{ONE}{origins}\n[namespaces.a]"));
        let patterns = config.expect("valid").pusher.apps.0[0].origins();
        let is_allowed =
            |origin| patterns.iter().any(|it| OriginPattern::parse(it).expect(it).matches(origin));
        for origin in
            ["https://shop.example", "http://shop.example:5173", "https://a.blog.example:8"]
        {
            assert!(is_allowed(origin), "{origin}");
        }
        for origin in ["https://myshop.example", "https://shop.example.org", "https://blog.example"]
        {
            assert!(!is_allowed(origin), "{origin}");
        }
    }

    #[test]
    fn an_invalid_field_is_refused_with_what_is_allowed() {
        for (field, reason) in [
            ("batch_max = 0", "`batch_max` must be from 1 to 10000"),
            (r#"webhooks = [{ hook = "h", events = ["joined"] }]"#, "member_added"),
            (r#"webhooks = [{ events = ["cache_miss"] }]"#, "`hook` is missing"),
        ] {
            let invalid = problems(&format!("[[pusher.apps]]\n{ONE}{field}"));
            assert!(invalid.contains(reason), "{invalid}");
        }
    }

    #[test]
    fn apps_whose_user_ids_would_collide_are_rejected() {
        let two = |namespace: &str, prefixes: [&str; 2]| {
            problems(&format!(
                "[[pusher.apps]]\n{ONE}user_prefix = \"{}\"\n[[pusher.apps]]\nid = 2\nkey = \"l\"\nsecret = \"s\"\nnamespace = \"{namespace}\"\nuser_prefix = \"{}\"",
                prefixes[0], prefixes[1]
            ))
        };
        assert_eq!(two("b", ["a-", "b-"]), "");
        assert_eq!(two("a", ["", ""]), "");
        for (namespace, prefixes) in
            [("b", ["", ""]), ("b", ["", "b-"]), ("b", ["b", "b-"]), ("a", ["", "b-"])]
        {
            assert!(two(namespace, prefixes).contains("share users"), "{namespace} {prefixes:?}");
        }
        assert!(two("c", ["a-", "b-"]).contains("[namespaces.c]"));
    }
}
