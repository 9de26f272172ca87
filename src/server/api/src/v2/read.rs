//! Serves a read of a key from this member's state. A large directory is read piece by piece, as its client takes the text.

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quorate_http_server::grpc::status;
use quorate_member::{Member, ReadLength, Ticket};
use quorate_store::v2::V2Listing;
use tonic::Status;

use super::error::KeyError;
use super::json::{self, ListingText};
use super::path::KEYS;
use crate::body::ApiBody;
use crate::limits::hold::Hold;
use crate::limits::large_response;
use crate::limits::memory_budget::Reservation;
use crate::limits::outlet::Outlet;
use crate::limits::pace::Pace;
use crate::limits::turns::{self, Turn, Turns};
use crate::state::Api;

/// The size of a directory is not known before its end. A long one counts as this much in the queues.
const GUESSED_BYTES: usize = 32 << 20;

/// The part of a directory that is not read yet.
struct Rest {
    listing: V2Listing,
    text: ListingText,
}

/// The body of a read, and the store's index. The nodes are always sorted.
pub async fn body(api: &Api, path: &str, is_recursive: bool) -> Result<(ApiBody, u64), KeyError> {
    let (budget, bytes) = (&api.responses, api.responses.read_bytes());
    let read = || async {
        if !is_recursive {
            return first_piece(&api.member, path, false, bytes);
        }
        let (member, path) = (api.member.clone(), path.to_owned());
        Box::pin(api.member.on_reader(ReadLength::Long, move || first_piece(&member, &path, true, bytes))).await?
    };
    let mut reservation = Reservation::default();
    let (first, (index, rest)) = loop {
        let (first, (index, rest)) = read().await?;
        // One more piece of a directory waits for the connection, which holds the piece before it.
        let size_bytes = first.len() + if rest.is_some() { bytes } else { 0 };
        if budget.try_grow(&mut reservation, size_bytes) {
            break (first, (index, rest));
        }
        // A read that waits holds no memory.
        drop((first, rest, reservation));
        reservation = budget.reserve(Ticket { size_bytes, caller: None }).await;
    };
    let Some(rest) = rest else { return Ok((large_response::plain(budget, first, reservation), index)) };
    let (member, turns, hold) = (api.member.clone(), api.turns.clone(), api.holds.begin());
    let mut pieces = Outlet::spawn(budget, Some(Pace::RESERVED), |outlet| async move {
        let _reservation = reservation;
        send(&member, &turns, rest, hold, bytes, outlet).await
    });
    let rest = stream::poll_fn(move |context| pieces.poll_recv(context));
    Ok((ApiBody::LongPlain(Box::pin(stream::iter([Ok(first)]).chain(rest))), index))
}

type FirstPiece = (Bytes, (u64, Option<Box<Rest>>));

fn first_piece(member: &Member, path: &str, is_recursive: bool, bytes: usize) -> Result<FirstPiece, KeyError> {
    let (event, listing) = member.v2_begin_get(path, is_recursive)?;
    let Some(listing) = listing else { return Ok((json::event(&event, KEYS).into(), (event.index, None))) };
    let (piece, rest) = Box::new(Rest { listing, text: ListingText::begin(&event, KEYS) }).next(member, bytes)?;
    Ok((piece, (event.index, rest)))
}

impl Rest {
    /// The text of about `bytes` of nodes, and what remains. Blocks on the disk.
    fn next(mut self: Box<Self>, member: &Member, bytes: usize) -> Result<(Bytes, Option<Box<Self>>), KeyError> {
        self.listing.advance(bytes, |step| self.text.write(step)).map_err(|error| member.v2_walk_failed(error))?;
        let piece = std::mem::take(&mut self.text.json).into_text().into();
        Ok((piece, (!self.listing.is_done()).then_some(self)))
    }
}

/// Reads each piece of `bytes` when the one before it was taken.
async fn send(
    member: &Member,
    turns: &Turns,
    mut rest: Box<Rest>,
    mut hold: Hold,
    bytes: usize,
    mut outlet: Outlet,
) -> Result<Outlet, Status> {
    let ticket = |size_bytes| Ticket { size_bytes, caller: None };
    let (mut sent_bytes, mut turn) = (0, None::<Turn>);
    loop {
        turn.iter().for_each(|turn| turn.waits_for_client(true));
        outlet.until_wanted(&mut hold, 0).await?;
        if turn.is_none() && turns::permits(sent_bytes) > 0 {
            turn = Some(Turn::new(member.runtime(), turns.take(ticket(GUESSED_BYTES), GUESSED_BYTES).await));
        }
        turn.iter().for_each(|turn| turn.waits_for_client(false));
        let reader = member.clone();
        let read = member.on_reader_for(ticket(bytes), ReadLength::Long, move || rest.next(&reader, bytes));
        let (piece, more) = read.await.map_err(status)?.map_err(|_| Status::internal("a directory cannot be read"))?;
        sent_bytes += piece.len();
        // Hidden keys make no text.
        if !piece.is_empty() {
            outlet.send(piece).await?;
        }
        let Some(more) = more else { break };
        rest = more;
    }
    turn.into_iter().for_each(Turn::finish);
    Ok(outlet)
}
