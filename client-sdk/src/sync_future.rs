//! [`SyncFuture`]: a call under way, as the field of a struct that must be `Sync`.

use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use pando_proto::Reason;
use parking_lot::Mutex;

use crate::{Error, Result};

/// A boxed future. The mutex is never locked. It makes the type `Sync`, because a shared reference gives no access.
pub(crate) struct SyncFuture<T>(Mutex<BoxFuture<'static, Result<T>>>);

impl<T> SyncFuture<T> {
    pub fn new(call: impl Future<Output = Result<T>> + Send + 'static) -> Self {
        Self(Mutex::new(Box::pin(call)))
    }

    /// Lets the call go on while nobody polls it.
    pub fn spawn(self) -> Self
    where
        T: Send + 'static,
    {
        let task = pando_rpc::spawn(self.into_future());
        Self::new(async { task.await.unwrap_or_else(|error| Err(Error::new(Reason::Internal, error.to_string()))) })
    }

    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<T>> {
        self.0.get_mut().as_mut().poll(cx)
    }

    pub fn into_future(self) -> BoxFuture<'static, Result<T>> {
        self.0.into_inner()
    }
}
