//! Calls that watch a member from outside the run: those of the meter, and the questions to a real member. They are not a
//! part of the history that the checkers judge.

use std::sync::Mutex;

use quorate_client::Connection;
use quorate_runtime::net::Address;
use quorate_runtime::{BoxFuture, Rt};
use quorate_sim_oracle::history::access::ROOT;
use quorate_sim_world::lock;
use tonic::Status;

use super::meter::needs_login;

/// A call on one connection.
pub type Question<'a, T> = &'a (dyn Fn(Connection) -> BoxFuture<'static, Result<T, Status>> + Sync);

/// The [`Question`] that makes the call `$method` of the gRPC client `$client`.
#[macro_export]
macro_rules! question {
    ($client:ident . $method:ident ($request:expr)) => {
        &|connection| {
            let (origin, request) = (connection.origin(), $request);
            let mut client = $client::with_origin(connection, origin).max_decoding_message_size(usize::MAX);
            Box::pin(async move { client.$method(request).await.map(|response| response.into_inner()) })
        }
    };
}

/// The connection to one member, if there is one.
#[derive(Default)]
pub struct Session(Mutex<Option<Connection>>);

impl Session {
    /// Asks the member at `address`. Connects if that is needed, and logs in as `root` if the member demands it.
    pub async fn ask<T>(&self, rt: &Rt, address: Address, question: Question<'_, T>) -> Result<T, Status> {
        let keep = |connection| lock(&self.0).insert(connection).clone();
        let open = lock(&self.0).clone().filter(|open| !open.is_closed());
        let connection = match open {
            Some(connection) => connection,
            None => {
                keep(Connection::connect(rt, address).await.map_err(|error| Status::unavailable(error.to_string()))?)
            }
        };
        match question(connection.clone()).await {
            Err(status) if needs_login(&status) => question(keep(connection.log_in(ROOT, ROOT).await?)).await,
            response => response,
        }
    }

    /// Drops the connection. A machine that has lost its power does not close it.
    pub fn forget(&self) {
        *lock(&self.0) = None;
    }
}
