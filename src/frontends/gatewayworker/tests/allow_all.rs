//! An admission policy for tests that run without a gateway.
use std::net::IpAddr;

use axum::http::HeaderMap;

use orbweb_gateway::{AdmissionError, AdmissionPermit, AdmissionPolicy, ConnectHook, Refusals};

/// Admits every client.
#[derive(Default)]
pub(crate) struct AllowAll(Refusals);

impl AdmissionPolicy for AllowAll {
    fn address(&self, from: IpAddr, _: &HeaderMap) -> IpAddr {
        from
    }

    fn admit(&self, _: IpAddr, _: &HeaderMap) -> Result<AdmissionPermit, AdmissionError> {
        Ok(AdmissionPermit::default())
    }

    fn connect_hook(&self, _: IpAddr, _: &HeaderMap) -> Option<ConnectHook> {
        None
    }

    fn withholds_cookies(&self, _: &HeaderMap) -> bool {
        false
    }

    fn refusals(&self) -> &Refusals {
        &self.0
    }
}
