//! Tells from a call's response or error whether the call has had an effect, and records that.

use quorate_sim_oracle::history::election::{NO_LEADER, NOT_LEADER};
use quorate_sim_oracle::history::{KvResponse, Outcome, Service, Ticket};
use quorate_types::Error;
use tonic::Code;

use super::SimClient;

/// A part of the error that a connection reports if the server has ended it with `ENHANCE_YOUR_CALM`.
const TOO_MUCH: &str = "excessive load";

/// The errors which promise that nothing was changed, and which the checkers can judge. `NoSpace` is not among them,
/// because it may respond to a write that was applied.
const REFUSALS: &[Error] = &[
    Error::EmptyKey,
    Error::KeyNotFound,
    Error::ValueProvided,
    Error::LeaseProvided,
    Error::TooManyOps,
    Error::DuplicateKey,
    Error::Compacted,
    Error::FutureRev,
    Error::LeaseNotFound,
    Error::LeaseExist,
    Error::LeaseTtlTooLarge,
];

impl SimClient {
    /// Records the outcome of a call that began with [`SimClient::begin`]. A `result` of `None` means that no response
    /// came.
    pub(in crate::workloads) fn finish(
        &mut self,
        ticket: Ticket,
        result: Option<Result<KvResponse, tonic::Status>>,
    ) -> Outcome {
        if let Some(Ok(response)) = &result {
            self.recorder.saw_revision(response.revision());
        }
        self.end_call(ticket, result)
    }

    pub(super) fn end_call<Q: Service<Response: Clone + PartialEq>>(
        &mut self,
        ticket: Ticket<Q>,
        result: Option<Result<Q::Response, tonic::Status>>,
    ) -> Outcome<Q::Response> {
        let outcome = match result {
            Some(Ok(response)) => Outcome::Served(response),
            Some(Err(status)) => {
                self.heard(&status);
                self.classify::<Q>(&status)
            }
            None => {
                self.last_error = "no response in time".to_owned();
                Outcome::Unknown
            }
        };
        if outcome == Outcome::Unknown {
            // The connection may be half-open. A new one shows whether the member still responds.
            self.link = None;
        }
        self.recorder.end(ticket, outcome.clone());
        outcome
    }

    /// Notes why a call was refused. If the client needs a new token, it logs in before its next call.
    pub(in crate::workloads) fn heard(&mut self, status: &tonic::Status) {
        self.last_error = status.message().to_owned();
        self.hear(status.message());
    }

    /// Passes the error `message` of a call to the client's login. If the error asks for a new token, the old one is
    /// dropped.
    pub fn hear(&mut self, message: &str) {
        self.login.heard(message);
        self.token.set(self.login.token());
    }

    fn classify<Q: Service>(&self, status: &tonic::Status) -> Outcome<Q::Response> {
        // The same reason on a single stream only drops a response that was read too slowly.
        if status.message().contains(TOO_MUCH) && !status.message().contains("stream error received") {
            self.stage
                .cluster
                .complain(format!("client {}'s connection was ended for its calls: {status:?}", self.number));
        }
        let alarming = matches!(status.code(), Code::DataLoss | Code::Unimplemented | Code::Internal);
        // A scenario may give a cluster on spare machines different data, so that it raises the CORRUPT alarm.
        let is_staged = status.message() == Error::Corrupt.message()
            && self.stage.cluster.machines.iter().any(|it| it.machine == self.linked_to && it.is_spare());
        let is_called = |machine| [Some(self.linked_to), self.also_linked_to].contains(&Some(machine));
        let mut called = self.stage.cluster.machines.iter().filter(|it| is_called(it.machine));
        if alarming && !is_staged && !called.any(|it| it.is_excused() || it.has_excused_responses()) {
            self.stage.cluster.complain(format!("client {} was told {status:?}", self.number));
        }
        let promises_nothing_was_done = REFUSALS
            .iter()
            .chain(Q::REFUSALS)
            .any(|error| error.message() == status.message() && error.code() as i32 == status.code() as i32)
            || [NO_LEADER, NOT_LEADER].contains(&status.message())
            || status.metadata().contains_key(quorate_api::LIMITED_PREFIX);
        if promises_nothing_was_done {
            Outcome::Refused { code: status.code() as i32, message: status.message().to_owned() }
        } else {
            Outcome::Unknown
        }
    }
}
