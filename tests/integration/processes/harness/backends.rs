//! Mocks of the servers that a node connects to. They never respond; the kernel queues the connections.
use std::net::TcpListener;

use anyhow::Result;

/// The settings that name each server. `ADDRESS` stands for the address of its mock.
const SETTINGS: [(&str, &str); 5] = [
    ("outbox database", r#"outbox.database = "postgres://orbweb@ADDRESS/shop""#),
    ("JWKS server", r#"token.jwks_url = "http://ADDRESS/jwks.json""#),
    ("trace collector", r#"traces.url = "http://ADDRESS/v1/traces""#),
    ("Register", r#"gatewayworker.registers = ["ADDRESS"]"#),
    ("hook", "hooks = [{ name = 'events', url = 'http://ADDRESS/' }]\nevents.hook = 'events'"),
];

pub(crate) struct MockBackends {
    listeners: Vec<(&'static str, TcpListener)>,
    /// The settings that point a node at the mocks.
    pub(crate) settings: String,
}

impl MockBackends {
    pub(crate) fn bind() -> Result<Self> {
        let mut mocks = Self { listeners: Vec::new(), settings: String::new() };
        for (name, setting) in SETTINGS {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            listener.set_nonblocking(true)?;
            mocks.settings += &setting.replace("ADDRESS", &listener.local_addr()?.to_string());
            mocks.settings.push('\n');
            mocks.listeners.push((name, listener));
        }
        Ok(mocks)
    }

    /// Takes one queued connection from each mock, and returns the names of those that had one.
    pub(crate) fn contacted(&self) -> Vec<&'static str> {
        let contacted = self.listeners.iter().filter(|(_, listener)| listener.accept().is_ok());
        contacted.map(|(name, _)| *name).collect()
    }
}
