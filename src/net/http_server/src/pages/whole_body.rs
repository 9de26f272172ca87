//! Reads the whole body of a plain HTTP request, up to a limit.
//!
//! It reserves no memory and has no time limit. `arrival` does both, for the requests of a member's clients.

use std::error::Error;
use std::fmt::Display;

use bytes::Bytes;
use http_body::Body;
use http_body_util::{BodyExt as _, Limited};

/// Reads `body` to its end.
///
/// # Errors
/// [`LengthLimitError`](http_body_util::LengthLimitError) if the body is longer than `limit_bytes`. Otherwise the
/// reason why it ended early.
pub async fn read<B>(body: B, limit_bytes: usize) -> Result<Bytes, Box<dyn Error + Send + Sync>>
where
    B: Body<Data = Bytes, Error: Display>,
{
    // `Limited` needs an error type that it can box, but the body's error only has a text.
    let limited = Limited::new(Box::pin(body).map_err(|error| error.to_string()), limit_bytes);
    Ok(limited.collect().await?.to_bytes())
}
