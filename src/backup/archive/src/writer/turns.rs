//! Records that this member's series is the one that is written now: see [`crate::order`].

use super::Archiver;
use crate::error::ArchiveError;
use crate::format::Version;
use crate::names::{ORDER, SeriesId};
use crate::order::Order;

/// Gives `series` a later turn than `all` have, unless it has one.
pub(super) async fn take(of: &Archiver, series: SeriesId, all: Vec<SeriesId>) -> Result<(), ArchiveError> {
    if all.iter().all(|other| *other == series) {
        return Ok(());
    }
    let Some(name) = Order::read(&of.archive).await?.claim(series, all.into_iter()) else { return Ok(()) };
    // After the listings, so that this log is known to have outlived what they show. A member that a rollback has left behind
    // gets no quorum. Any other one tries again at its next check.
    if of.is_confirmed().await {
        of.put(format!("{ORDER}/{name}"), Version::Four, Vec::new()).await?;
        tracing::info!(%series, "recorded that this series of the archive is written last");
    }
    Ok(())
}
