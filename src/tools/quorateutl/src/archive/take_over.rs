//! `archive take-over`: gives an archive to the cluster of one member. That member enters its cluster's ids itself.

use quorate_archive::{Archive, Owner};
use quorate_command_line::terminal::wrapped;
use quorate_runtime::Rt;
use quorate_types::Url;

use super::{bad_arguments, parse_location};
use crate::cli::Values;
use crate::convert::Say;
use crate::failure::{Failure, Outcome};

/// Writes the owner record. Nothing else in the archive changes.
pub async fn run(rt: &Rt, location: &str, values: &Values, say: Say<'_>) -> Outcome {
    values.require(&["peer-url"])?;
    let url = Url::parse(&values.text("peer-url")).map_err(bad_arguments)?.to_string();
    let archive = Archive::open(rt, &parse_location(location)?).map_err(Failure::new)?;
    let old = Owner::read(&archive).await?;
    let before = match &old {
        Some(owner) => format!("The archive belonged to {owner}."),
        None if archive.clone().has_data().await? => "The archive had no owner record.".to_owned(),
        None => "There was no archive at this place, so a new archive begins.".to_owned(),
    };
    old.unwrap_or_default().offered_to(url.clone()).write(&archive).await?;
    if !Owner::read(&archive).await?.is_some_and(|owner| owner.peer_urls.contains(&url)) {
        return Err(Failure::new("a member has written the owner record at the same moment").advise("Run this again"));
    }
    say(wrapped(&before))?;
    say(wrapped(&format!(
        "It now belongs to the cluster of the member at {url}, which begins to write within a minute. Any other cluster stops \
         writing, and its series stay."
    )))
}
