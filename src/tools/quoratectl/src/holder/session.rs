//! A lease that this process renews, and the times by which its holder must have stopped.
//!
//! The leader counts the time to live from a moment after the renewal was sent. So the lease certainly lives for this
//! time after the *sending* of the last acknowledged renewal. The arrival of a response proves nothing: it may be late.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveResponse};
use quorate_runtime::clock::timeout;
use quorate_runtime::select;
use quorate_runtime::sync::{Notify, watch};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use crate::client::GrpcClient;
use crate::commands::lease::renew;
use crate::failure::Failure;

/// Timers stand still while the machine is suspended. So a wait for a deadline reads the clock at least this often.
pub const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// The time since the machine's start. All processes share this clock, and it goes on during a suspension.
pub fn now() -> Duration {
    clock_gettime(ClockId::Boottime).try_into().expect("the time since the start is not negative")
}

/// The times on the clock of [`now`] by which a holder must end. The default has passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Deadlines {
    /// The holder begins to stop.
    pub stop_at: Duration,
    /// The holder is killed. The rest of the lease allows for clocks that run at different rates.
    pub kill_at: Duration,
}

impl Deadlines {
    /// The deadlines after a grant or a renewal for `ttl_secs` that was sent at `sent_at`.
    fn after(sent_at: Duration, ttl_secs: i64) -> Self {
        let tenth = Duration::from_secs(ttl_secs.unsigned_abs()) / 10;
        Self { stop_at: sent_at + tenth * 8, kill_at: sent_at + tenth * 9 }
    }

    /// These deadlines for a holder that must begin to stop at once.
    pub fn stopping_now(self) -> Self {
        Self { stop_at: Duration::ZERO, ..self }
    }
}

/// Why a client's turn is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The lease may expire soon.
    Unrenewed,
    /// The lease or the key is gone.
    Taken,
}

impl From<Loss> for Failure {
    fn from(loss: Loss) -> Self {
        Failure::error(match loss {
            Loss::Unrenewed => "session expired: the lease could not be renewed in time",
            Loss::Taken => "session expired: its lease or its key is gone",
        })
    }
}

/// A lease of this process.
pub struct Session {
    client: GrpcClient,
    /// The id of the lease.
    pub lease: i64,
    /// The time to live that the cluster has granted.
    pub ttl: Duration,
    /// The deadlines that the acknowledged renewals allow.
    pub deadlines: watch::Sender<Deadlines>,
    /// Notified when the session gives up a connection that does not respond.
    pub moved: Notify,
}

impl Session {
    /// Gets a lease for at least `ttl` seconds.
    pub async fn begin(client: &GrpcClient, ttl: i64) -> Result<Self, Failure> {
        let sent_at = now();
        let granted =
            client.write(async |link| link.lease().lease_grant(LeaseGrantRequest { ttl, id: 0 }).await).await?;
        Ok(Self {
            client: client.clone(),
            lease: granted.id,
            ttl: Duration::from_secs(granted.ttl.unsigned_abs()),
            deadlines: watch::Sender::new(Deadlines::after(sent_at, granted.ttl)),
            moved: Notify::new(),
        })
    }

    /// The time between two renewals. Three renewals are sent before the holder must stop.
    fn interval(&self) -> Duration {
        self.ttl / 5
    }

    /// The time until the holder must begin to stop.
    fn time_left(&self) -> Duration {
        self.deadlines.borrow().stop_at.saturating_sub(now())
    }

    /// Renews the lease. Completes when the cluster says that the lease is gone.
    ///
    /// A renewal without a response is not given up, because its member may only be slow. But the next renewal goes to
    /// another member, because the first one may hang.
    pub async fn keep(&self) {
        let rt = self.client.rt();
        let renewal = || timeout(&**rt, self.ttl, Box::pin(renew(&self.client, self.lease)));
        let (mut renewals, mut is_served) = (FuturesUnordered::new(), true);
        let mut due = rt.sleep(self.time_left().saturating_sub(3 * self.interval()));
        loop {
            select! {
                biased;
                Some(response) = renewals.next() => match response {
                    Ok(Ok(Some((LeaseKeepAliveResponse { ttl, .. }, sent_at)))) => {
                        self.deadlines.send_modify(|known| *known = Deadlines::after(sent_at, ttl).max(*known));
                        is_served = true;
                    }
                    Ok(Ok(None)) => return,
                    // Only the deadlines decide when failures have lasted too long.
                    Ok(Err(_)) | Err(_) => {}
                },
                () = &mut due => {
                    if !std::mem::take(&mut is_served) {
                        self.client.reconnect();
                        self.moved.notify_waiters();
                    }
                    renewals.push(renewal());
                    due = rt.sleep(self.interval());
                }
            }
        }
    }

    /// Completes once there is time for another renewal before the holder must stop. [`Session::keep`] must be running.
    pub async fn fresh(&self) {
        // The sender is in `self`, so the wait cannot fail.
        let _ = self.deadlines.subscribe().wait_for(|known| known.stop_at > now() + self.interval()).await;
    }

    /// Completes when the holder must begin to stop.
    pub async fn overdue(&self) {
        while !self.time_left().is_zero() {
            self.client.rt().sleep(self.time_left().min(LOOK_INTERVAL)).await;
        }
    }
}
