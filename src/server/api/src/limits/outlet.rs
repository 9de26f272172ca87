//! The way from the task that makes a response in pieces to its connection. All waiting for a slow client happens here.
//!
//! - If the client is too slow (`pace`) while other calls wait for memory, the response ends with an error.
//! - If the read is overtaken (`hold`), the outlet takes all further pieces at once, and keeps them (`spool`).

use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::select;
use quorate_runtime::sync::mpsc;
use tonic::Status;

use crate::limits::hold::Holder;
use crate::limits::memory_budget::MemoryBudget;
use crate::limits::pace::Pace;
use crate::limits::spool::Spool;

/// A response that still reads the store, or has a spool, is dropped after so long a pause.
const PAUSE_MAX: Duration = Duration::from_secs(5 * 60);

/// The text of the error of a response that was dropped.
pub const DROPPED: &str = "the response was dropped because the client read it too slowly";

/// The task's end of the way to the connection, on which one piece can wait.
pub struct Outlet {
    budget: MemoryBudget,
    sender: mpsc::Sender<Result<Bytes, Status>>,
    pace: Pace,
    /// False if only a spool would take memory from the budget.
    has_memory: bool,
    sent_at: MonoTime,
    spool: Option<Box<Spool>>,
}

fn dropped() -> Status {
    tracing::warn!("dropped the response to a client that reads too slowly");
    Status::resource_exhausted(DROPPED)
}

impl Outlet {
    /// Runs `send` as a task until the result is dropped. `send` returns the outlet when its read has ended. Its error follows
    /// the pieces that have left. `pace` is `None` for a response that has reserved no memory.
    pub fn spawn<F: Future<Output = Result<Self, Status>> + Send + 'static>(
        budget: &MemoryBudget,
        pace: Option<Pace>,
        send: impl FnOnce(Self) -> F,
    ) -> mpsc::Receiver<Result<Bytes, Status>> {
        let (sender, pieces) = mpsc::channel(1);
        let (has_memory, pace, sent_at) = (pace.is_some(), pace.unwrap_or(Pace::LEAST), budget.rt.mono_now());
        // Boxed, so that all that it holds is gone when it ends.
        let reading = Box::pin(send(Self {
            budget: budget.clone(),
            sender: sender.clone(),
            pace,
            has_memory,
            sent_at,
            spool: None,
        }));
        let sending = async move {
            let mut outlet = reading.await?;
            if outlet.spool.is_some() { outlet.until_free().await } else { Ok(()) }
        };
        budget.rt.spawn(Box::pin(async move {
            select! {
                biased;
                () = sender.closed() => {}
                sent = sending => if let Err(failure) = sent {
                    _ = sender.send(Err(failure)).await;
                },
            }
        }));
        pieces
    }

    /// True if the outlet takes each piece at once.
    pub fn has_spool(&self) -> bool {
        self.spool.is_some()
    }

    /// Waits until the connection has taken all pieces so far. For a response that no longer reads the store.
    pub async fn until_free(&mut self) -> Result<(), Status> {
        loop {
            self.until_taken(self.spool.is_some(), pending()).await?;
            if !self.pass_on().await? {
                return Ok(());
            }
        }
    }

    /// Waits until the next piece of `read` is wanted. At least `left_bytes` are still to come.
    pub async fn until_wanted(&mut self, read: &mut impl Holder, left_bytes: usize) -> Result<(), Status> {
        if self.spool.is_some() {
            return self.pass_on().await.map(drop);
        }
        let (budget, sent_at) = (self.budget.clone(), self.sent_at);
        let overtaken = async {
            loop {
                let hold = read.renewed();
                if hold.is_overtaken() {
                    // Without room for a spool the client has until the bound, and its rest shrinks meanwhile.
                    match Spool::for_rest(&budget, hold, left_bytes, sent_at) {
                        Some(spool) => return Ok(Box::new(spool)),
                        None if hold.holds.allow(hold.pinned_bytes(), std::iter::empty()) => {}
                        None => return Err(dropped()),
                    }
                }
                hold.changed().await;
            }
        };
        self.until_taken(true, overtaken).await
    }

    /// Waits until the connection has taken the last piece, or the response has got a spool.
    async fn until_taken(
        &mut self,
        takes_disk: bool,
        new_spool: impl Future<Output = Result<Box<Spool>, Status>>,
    ) -> Result<(), Status> {
        let (rt, began) = (&self.budget.rt, self.budget.rt.mono_now());
        let has_memory = self.has_memory || self.spool.as_ref().is_some_and(|spool| spool.has_memory());
        let has_spool = self.spool.is_some();
        select! {
            biased;
            _ = self.sender.reserve() => {}
            () = self.budget.wanted_after(began + self.pace.left), if has_memory => return Err(dropped()),
            () = async { rt.sleep(PAUSE_MAX).await }, if takes_disk => return Err(dropped()),
            () = async { self.spool.as_mut().expect("checked by the guard").until_over_bound().await }, if has_spool => {
                return Err(dropped());
            }
            spool = new_spool => self.spool = Some(spool?),
        }
        self.pace.moved(rt.mono_now() - began, 0);
        Ok(())
    }

    /// Sends the next piece, after [`Self::until_free`] or [`Self::until_wanted`].
    pub async fn send(&mut self, piece: Bytes) -> Result<(), Status> {
        match &mut self.spool {
            Some(spool) => Box::pin(spool.push(piece)).await.map_err(|error| error.status(dropped))?,
            None => self.hand_over(piece),
        }
        Ok(())
    }

    /// Sends a piece from the spool. False if it has none, or if the connection has not taken the last one.
    async fn pass_on(&mut self) -> Result<bool, Status> {
        let Some(spool) = self.spool.as_mut().filter(|spool| !spool.is_empty() && self.sender.capacity() > 0) else {
            return Ok(false);
        };
        let piece = Box::pin(spool.pop()).await.map_err(|error| error.status(dropped))?;
        self.hand_over(piece);
        Ok(true)
    }

    fn hand_over(&mut self, piece: Bytes) {
        self.pace.moved(Duration::ZERO, piece.len());
        self.sent_at = self.budget.rt.mono_now();
        // If the client has gone away, the task ends next.
        _ = self.sender.try_send(Ok(piece));
    }
}
