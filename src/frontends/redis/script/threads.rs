//! Runs Lua on blocking threads, so that it delays neither clients nor the state machines.
use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::resp::Resp;
use orbweb_runtime::offload::offload;

/// Maximum number of scripts that run or compile concurrently.
const RUNNING_MAX: usize = 2;

/// Limits the threads of a node that run Lua. Clones share the limit.
#[derive(Clone, Debug)]
pub(super) struct LuaThreads(Arc<Semaphore>);

impl Default for LuaThreads {
    fn default() -> Self {
        Self(Semaphore::new(RUNNING_MAX).into())
    }
}

impl LuaThreads {
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Resp> {
        let permit = self.0.clone().acquire_owned().await;
        let task = offload(move || {
            let _permit = permit;
            work()
        });
        task.await.map_err(|_| Resp::error("ERR the node couldn't run the script; see its log"))
    }
}
