//! [`Memory`]: a budget that requests share (R87).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::{Code, Error, Result};

/// A buffer up to this size counts for its connection. So small objects never wait behind large ones.
const FREE_BYTES: u64 = 128 << 10;
/// The longest wait for memory. A stalled client loses its share earlier.
const WAIT_LIMIT: Duration = Duration::from_secs(45);

/// See the [module](self).
#[derive(Clone, Debug)]
pub(crate) struct Memory(Arc<Semaphore>);

/// A share of the budget, until it is dropped.
#[derive(Debug, Default)]
pub(crate) struct Reserved(Option<OwnedSemaphorePermit>);

struct CountedBytes {
    data: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Reserved {
    pub fn covers(&self, bytes: usize) -> bool {
        bytes <= self.0.as_ref().map_or(FREE_BYTES as usize, OwnedSemaphorePermit::num_permits)
    }

    /// Returns bytes that keep the share for as long as any part of them exists.
    pub fn attach(self, data: Bytes) -> Bytes {
        match self.0 {
            Some(permit) => Bytes::from_owner(CountedBytes { data, _permit: permit }),
            None => data,
        }
    }
}

fn exhausted() -> Error {
    Code::SlowDown.because("the gateway has no free memory: try again, raise its --budget, or run more gateways")
}

fn permits(bytes: u64) -> u32 {
    bytes.try_into().unwrap_or(u32::MAX)
}

impl Memory {
    pub fn new(bytes: usize) -> Self {
        Self(Arc::new(Semaphore::new(bytes)))
    }

    pub fn free_bytes(&self) -> usize {
        self.0.available_permits()
    }

    /// Waits for a share. The caller must hold no other share that only it can release.
    pub async fn reserve(&self, bytes: u64) -> Result<Reserved> {
        if let Ok(reserved) = self.try_reserve(bytes) {
            return Ok(reserved);
        }
        match tokio::time::timeout(WAIT_LIMIT, Arc::clone(&self.0).acquire_many_owned(permits(bytes))).await {
            Ok(Ok(permit)) => Ok(Reserved(Some(permit))),
            _ => Err(exhausted()),
        }
    }

    pub fn try_reserve(&self, bytes: u64) -> Result<Reserved> {
        let acquire = || Arc::clone(&self.0).try_acquire_many_owned(permits(bytes)).map_err(|_| exhausted());
        (bytes > FREE_BYTES).then(acquire).transpose().map(Reserved)
    }
}
