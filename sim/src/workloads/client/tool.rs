//! Lends a client to the library of `quoratectl`'s tools, which makes calls of its own.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use quorate_runtime::Rt;
use quorate_runtime::sync::Mutex;
use quorate_sim_world::clock;
use quorate_types::Error;
use quorate_undelete::Server;
use tonic::{Code, Response, Status};

use super::SimClient;
use crate::workloads::calling::connection::Connection;

impl SimClient {
    /// Runs `work` in a task of its own, because the futures of the tools are not `Send`.
    pub(in crate::workloads) async fn lend(&mut self, work: fn(&mut Self) -> LocalBoxFuture<'_, ()>) {
        let (stage, knowledge) = (Arc::clone(&self.stage), Arc::clone(&self.knowledge));
        let stand_in =
            Self::new(self.number, self.rt.clone(), stage, self.recorder.clone(), knowledge, self.options.clone());
        let mut lent = std::mem::replace(self, stand_in);
        let task = madsim::task::spawn_local(async move {
            work(&mut lent).await;
            lent
        });
        *self = task.await.expect("a tool runs to its end");
    }
}

/// The way of a tool to the cluster. It repeats each call until a member responds, without a limit.
pub(in crate::workloads) struct ToolLink<'a> {
    /// The client, whose own calls are recorded as ever.
    pub client: Mutex<&'a mut SimClient>,
    rt: Rt,
    connection: RefCell<Option<Connection>>,
    /// A pause before each call lets faults and other clients come in between.
    pause: Duration,
}

impl<'a> ToolLink<'a> {
    pub fn new(client: &'a mut SimClient) -> Self {
        let (rt, pause) = (client.rt.clone(), Duration::from_millis(client.rng.magnitude(1, 100)));
        Self { client: Mutex::new(client), rt, connection: RefCell::default(), pause }
    }

    /// A connection with the client's token, and the client's timeout.
    async fn connect(&self) -> Option<(quorate_client::Connection, Duration)> {
        let mut client = self.client.lock().await;
        let mut connection = self.connection.take();
        if connection.is_none() {
            client.link = None;
            connection = client.connection().await;
        }
        self.connection.replace(connection.clone());
        // The checker `rights` must know with which token a write can have been made.
        client.recorder.access(client.begin_access(Vec::new(), false));
        Some((connection?.signed(), client.options.timeout))
    }

    /// False if another member, a new token or a later moment may help.
    pub fn is_final(status: &Status) -> bool {
        let passing = [Error::AuthOldRevision, Error::UserEmpty, Error::NotSupportedForLearner];
        [Code::InvalidArgument, Code::OutOfRange, Code::NotFound, Code::ResourceExhausted, Code::FailedPrecondition]
            .contains(&status.code())
            && !passing.iter().any(|error| status.message().ends_with(error.message()))
    }
}

impl Server for ToolLink<'_> {
    fn rt(&self) -> &Rt {
        &self.rt
    }

    async fn call<T>(
        &self,
        call: impl AsyncFn(quorate_client::Connection) -> Result<Response<T>, Status>,
    ) -> Result<T, Status> {
        let mut tries = 0_u32;
        loop {
            clock::sleep(self.pause + Duration::from_millis(100) * tries.min(3)).await;
            tries += 1;
            let Some((connection, timeout)) = Box::pin(self.connect()).await else { continue };
            // A write at a full quota may wait for longer than the client's timeout.
            match clock::within(timeout * tries.min(10), Box::pin(call(connection))).await {
                Some(Ok(response)) => return Ok(response.into_inner()),
                Some(Err(status)) if Self::is_final(&status) => return Err(status),
                Some(Err(status)) => self.client.lock().await.heard(&status),
                None => {}
            }
            self.reconnect();
        }
    }

    fn reconnect(&self) {
        self.connection.take();
    }
}
