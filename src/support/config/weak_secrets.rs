//! Detects insecure secrets: examples copied from the documentation, and secrets that are short enough to guess.
use orbweb_import::is_placeholder_secret;

use super::access::{HMAC_SECRET_ALLOWED, is_hmac_secret};
use super::api_key::{API_KEYS_ALLOWED, is_api_key};
use super::error::Problem;
use super::secret::MASK;
use super::{Config, SecretString};

/// Example values of `token.hmac_secret` and `api.keys` from earlier manuals.
const DOC_EXAMPLES: [&str; 3] = [
    "at least 32 bytes, shared with whoever issues tokens",
    "at least 32 bytes, shared with the service that issues tokens",
    "at-least-16-printable-characters",
];
/// The app secrets in the manuals of soketi and Reverb.
const APP_EXAMPLES: [&str; 2] = ["app-secret", "my-app-secret"];

impl Config {
    /// A warning for each secret that looks like a placeholder, such as `${SECRET}`, or that another server's manual has.
    pub(super) fn placeholder_warnings(&self) -> Vec<String> {
        let single = [
            ("token.hmac_secret", &self.token.hmac_secret),
            ("redis.password", &self.ports.redis.password),
            ("gatewayworker.secret", &self.gatewayworker.secret),
            ("outbox.database", &self.outbox.database),
        ];
        let single =
            single.into_iter().filter_map(|(key, it)| Some((format!("`{key}`"), it.as_ref()?)));
        let api = self.api.keys.secrets().map(|it| ("a key in `api.keys`".to_owned(), it));
        let tokens = self.token.keys.iter().filter_map(|it| it.key.as_ref());
        let tokens = tokens.map(|it| ("a key in `token.keys`".to_owned(), it));
        let apps = self.pusher.apps.0.iter();
        let apps = apps.map(|app| (format!("`secret` of the app {:?}", app.id), &app.secret));
        let hooks = self.hooks.0.iter().flat_map(|hook| {
            let secrets = hook.secret.iter().chain(hook.static_headers.values());
            secrets.map(|it| (format!("a secret or header of the hook {:?}", hook.name), it))
        });
        let warn = |(name, secret): (String, &SecretString)| match secret.expose() {
            text if is_placeholder_secret(text) => Some(format!(
                "{name} looks like a placeholder, but Orbweb takes it literally, so others can guess it: write the secret itself"
            )),
            text if APP_EXAMPLES.contains(&text) && !self.dev => Some(format!(
                "{name} is a publicly known example: replace it with the output of `orbweb secret`"
            )),
            _ => None,
        };
        single.chain(api).chain(tokens).chain(apps).chain(hooks).filter_map(warn).collect()
    }

    /// A warning for each secret that is an example from the documentation. Development mode needs no secrets.
    pub fn example_secret_warnings(&self) -> Vec<String> {
        let is_example = |secret: &SecretString| DOC_EXAMPLES.contains(&secret.expose());
        let token = self.token.hmac_secret.as_ref().is_some_and(is_example);
        let api = self.api.keys.secrets().any(is_example);
        let found = [
            (token, "token.hmac_secret", "can forge tokens for any user"),
            (api, "api.keys", "has full access to the server API"),
        ];
        let found = found.into_iter().filter(|(found, ..)| *found && !self.dev);
        let warn = |(_, key, risk)| {
            format!(
                "`{key}` is the example from the documentation, so anyone {risk}: replace it with the output of `orbweb secret`"
            )
        };
        found.map(warn).collect()
    }

    /// Errors for secrets that are too short. Development mode accepts them, because the test suites of SDKs use their
    /// own.
    pub(super) fn weak_secret_errors(&self) -> Vec<Problem> {
        let weak = self.weak_settings().into_iter().filter(|_| !self.dev);
        let problem = |(key, allowed): (&str, &str)| Problem::InvalidValue {
            key: key.to_owned(),
            value: MASK.to_owned(),
            origin: self.origin(key),
            allowed: allowed.to_owned(),
        };
        weak.map(problem).collect()
    }

    /// Warnings for secrets that are too short.
    pub(super) fn weak_secret_warnings(&self) -> impl Iterator<Item = String> {
        self.weak_settings().into_iter().map(|(key, allowed)| {
            format!(
                "`{key}` is easy to guess, and only `dev` accepts it: otherwise it must be {allowed}"
            )
        })
    }

    /// The settings whose secrets are too short, each with its requirement.
    fn weak_settings(&self) -> Vec<(&'static str, &'static str)> {
        let token = self.token.hmac_secret.as_ref();
        let token = token.is_some_and(|secret| !is_hmac_secret(secret.expose()));
        let api = !self.api.keys.secrets().all(|key| is_api_key(key.expose()));
        let keys = [
            (token, "token.hmac_secret", HMAC_SECRET_ALLOWED),
            (api, "api.keys", API_KEYS_ALLOWED),
        ];
        keys.into_iter().filter(|(weak, ..)| *weak).map(|(_, key, reason)| (key, reason)).collect()
    }
}
