//! Goes on with a connection that has switched from HTTP to another protocol.
//!
//! A service that accepts an upgrade (`gateway::websocket`) leaves a future in the request's [`AfterHttp`]. The HTTP
//! server (`server`) runs it in place of the HTTP connection: on the same reactor, counted as a connection, and cut off
//! like one if a shutdown takes too long.

use std::sync::{Arc, Mutex, PoisonError};

use quorate_runtime::BoxFuture;

/// Holds the future that runs after the upgrade. The server adds it as an extension to each request that asks for an
/// upgrade.
#[derive(Clone, Default)]
pub struct AfterHttp(Arc<Mutex<Option<BoxFuture<'static, ()>>>>);

impl AfterHttp {
    /// Leaves `work` to be run after the upgrade.
    pub fn leave(&self, work: BoxFuture<'static, ()>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(work);
    }

    /// Takes the future, if the service has left one.
    pub fn take(&self) -> Option<BoxFuture<'static, ()>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}
