//! The members' URLs for clients. A URL that fails is not used for a while.
//!
//! The proxy (the parent module) tries the available URLs in order for each request.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_runtime::clock::MonoTime;
use quorate_types::Url;

/// The client URLs of all members, in a random order.
pub struct V2Endpoints {
    failure_wait: Duration,
    all: Mutex<Vec<V2Endpoint>>,
}

struct V2Endpoint {
    url: Url,
    /// The endpoint is skipped until this time. Set when it has failed.
    aside_until: Option<MonoTime>,
}

impl V2Endpoints {
    /// An empty list. Endpoints that fail are not used for `failure_wait`.
    pub fn new(failure_wait: Duration) -> Self {
        Self { failure_wait, all: Mutex::default() }
    }

    /// Replaces the list by `urls`, in a random order, and forgets earlier failures. Invalid URLs are left out.
    pub fn replace(&self, urls: &[String], mut random: impl FnMut() -> u64) {
        let parse = |url: &String| {
            let parsed = Url::parse(url).map_err(|error| tracing::warn!(error, "upstream URL invalid"));
            Some(V2Endpoint { url: parsed.ok()?, aside_until: None })
        };
        let mut endpoints: Vec<V2Endpoint> = urls.iter().filter_map(parse).collect();
        for last in (1..endpoints.len()).rev() {
            let other = usize::try_from(random() % (last as u64 + 1)).unwrap_or(last);
            endpoints.swap(last, other);
        }
        *self.all() = endpoints;
    }

    /// The endpoints that are not set aside at `now`.
    pub fn available(&self, now: MonoTime) -> Vec<Url> {
        let all = self.all();
        let available = all.iter().filter(|endpoint| endpoint.aside_until.is_none_or(|until| until <= now));
        available.map(|endpoint| endpoint.url.clone()).collect()
    }

    /// Skips the endpoint `url` for the next `failure_wait`.
    pub fn set_aside(&self, url: &Url, now: MonoTime) {
        let until = now + self.failure_wait;
        self.all().iter_mut().filter(|endpoint| endpoint.url == *url).for_each(|endpoint| {
            endpoint.aside_until = Some(until);
        });
    }

    fn all(&self) -> MutexGuard<'_, Vec<V2Endpoint>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_that_has_failed_is_available_again_after_the_wait() {
        let endpoints = V2Endpoints::new(Duration::from_secs(5));
        let urls = ["http://a:1", "http://b:1", "nonsense"].map(str::to_owned);
        endpoints.replace(&urls, || 0);
        let (start, texts) = (MonoTime::from_nanos(0), |now| {
            let mut texts: Vec<String> = endpoints.available(now).iter().map(ToString::to_string).collect();
            texts.sort();
            texts
        });
        assert_eq!(texts(start), urls[..2]);
        endpoints.set_aside(&Url::parse("http://a:1").unwrap(), start);
        assert_eq!(texts(start + Duration::from_secs(4)), urls[1..2]);
        assert_eq!(texts(start + Duration::from_secs(5)), urls[..2]);
    }
}
