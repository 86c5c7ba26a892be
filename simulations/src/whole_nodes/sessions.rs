//! Two users whose devices come and go in every scenario, and the backend that writes to their sessions. One user
//! reloads a page, and the other has a phone that reconnects. [`checkers::sessions`](crate::checkers::sessions) has the
//! promises.
mod backend;
mod device;

use std::cell::RefCell;
use std::rc::Rc;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::task::spawn_local;

use super::Cluster;
use crate::checkers::sessions::SessionLog;
use backend::Backend;
use device::{Device, DeviceKind};

/// The log that the backend and the devices share.
pub(super) type SharedSessionLog = Rc<RefCell<SessionLog>>;

impl Cluster {
    /// Starts the devices and the backend.
    pub(super) fn start_sessions(&mut self) -> SharedSessionLog {
        let log = SharedSessionLog::default();
        for kind in [DeviceKind::Page, DeviceKind::Phone] {
            let device = Device {
                kind,
                endpoints: self.endpoints.clone(),
                log: log.clone(),
                trace: self.trace.clone(),
                rng: StdRng::seed_from_u64(self.rng.random()),
                positions: Default::default(),
            };
            let backend = Backend {
                endpoints: self.endpoints.clone(),
                activity: self.activity.subscribe(),
                log: log.clone(),
                trace: self.trace.clone(),
                rng: StdRng::seed_from_u64(self.rng.random()),
            };
            spawn_local(device.run());
            match kind {
                DeviceKind::Page => spawn_local(backend.send_messages(kind.user())),
                DeviceKind::Phone => spawn_local(backend.add_rooms(kind.user())),
            };
        }
        log
    }
}
