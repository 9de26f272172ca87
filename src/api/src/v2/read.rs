//! Answers a read of a key from this member's state. A large directory is read piece by piece, as its client takes the text.

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quorate_member::{Member, ReadLength, Ticket};
use quorate_runtime::select;
use quorate_runtime::sync::mpsc;
use quorate_store::v2::V2Listing;
use quorate_types::Error;

use super::error::KeyError;
use super::json::{self, ListingText};
use super::path::KEYS;
use crate::body::ApiBody;
use crate::limits::large_answer::{self, PAUSE_MAX};
use crate::limits::memory_budget::MemoryBudget;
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
    let (budget, bytes) = (&api.answers, api.answers.read_bytes());
    let read = || async {
        if !is_recursive {
            return first_piece(&api.member, path, false, bytes);
        }
        let (member, path) = (api.member.clone(), path.to_owned());
        Box::pin(api.member.on_reader(ReadLength::Long, move || first_piece(&member, &path, true, bytes))).await?
    };
    let ((first, (index, rest)), reservation) = budget.make_text(read).await?;
    let Some(rest) = rest else { return Ok((large_answer::plain(budget, first, reservation), index)) };
    drop(reservation);
    // One piece waits for the connection, which holds the piece before it.
    let reservation = budget.reserve(2 * bytes).await.map_err(|_| Error::TooManyRequests)?;
    let (sender, mut pieces) = mpsc::channel(1);
    let (member, budget, turns) = (api.member.clone(), budget.clone(), api.turns.clone());
    api.rt.spawn(Box::pin(async move {
        select! {
            biased;
            () = sender.closed() => {}
            _ = send(&member, &budget, &turns, rest, &sender) => {}
        }
        drop(reservation);
    }));
    let rest = stream::poll_fn(move |context| pieces.poll_recv(context));
    Ok((ApiBody::LongPlain(Box::pin(stream::iter([first]).chain(rest).map(Ok))), index))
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

/// Reads each piece when the one before it was taken. Gives up a slow client by the rules of `large_answer`.
async fn send(
    member: &Member,
    budget: &MemoryBudget,
    turns: &Turns,
    mut rest: Box<Rest>,
    sender: &mpsc::Sender<Bytes>,
) -> Option<()> {
    let (rt, bytes, ticket) =
        (budget.rt(), budget.read_bytes(), Ticket { size_bytes: GUESSED_BYTES, ..Ticket::default() });
    let (mut pace, mut sent_bytes, mut turn) = (Pace::of_reserved(rt.mono_now(), 0), 0, None::<Turn>);
    loop {
        turn.iter().for_each(|turn| turn.waits_for_client(true));
        let room = select! {
            biased;
            room = sender.reserve() => room.ok()?,
            () = budget.wanted_after(pace.due()) => break,
            () = rt.sleep(PAUSE_MAX) => break,
        };
        let began = rt.mono_now();
        if turn.is_none() && turns::places(sent_bytes) > 0 {
            turn = Some(Turn::new(rt, turns.take(ticket, GUESSED_BYTES).await));
        }
        turn.iter().for_each(|turn| turn.waits_for_client(false));
        let reader = member.clone();
        let read = member
            .on_reader_for(Ticket { size_bytes: bytes, ..ticket }, ReadLength::Long, move || rest.next(&reader, bytes));
        let (piece, more) = read.await.ok()?.ok()?;
        pace.excuse(rt.mono_now() - began);
        pace.moved(rt.mono_now(), piece.len());
        sent_bytes += piece.len();
        // Hidden keys make no text.
        if !piece.is_empty() {
            room.send(piece);
        }
        let Some(more) = more else { return turn.map(Turn::finish) };
        rest = more;
    }
    tracing::warn!(sent_bytes, "dropped the response to a client that reads too slowly");
    None
}
