//! An archive in a bucket of S3, or of a server with its protocol. It needs four calls, and no conditional ones.

use std::fmt;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::{Method, StatusCode};
use jiff::Timestamp;
use md5::{Digest as _, Md5};
use quorate_runtime::spawn::{self, Worker};
use quorate_runtime::{BoxFuture, Rt};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, S3Action};

use super::http::HttpClient;
use super::key_source::KeySource;
use super::{COLD, ObjectStore, Page};
use crate::location::S3Location;

/// How long a signature is valid. It also bounds how far this machine's clock may be behind.
const SIGNED_FOR: Duration = Duration::from_secs(15 * 60);

pub(crate) struct S3Store {
    rt: Rt,
    location: S3Location,
    bucket: Bucket,
    client: HttpClient,
    worker: Arc<dyn Worker>,
    keys: KeySource,
}

impl fmt::Debug for S3Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.location.fmt(f)
    }
}

impl S3Store {
    /// Reads the files that `location` names. Nothing is sent yet.
    pub fn new(rt: &Rt, location: &S3Location) -> Result<Self, String> {
        Ok(Self {
            rt: rt.clone(),
            bucket: location.bucket()?,
            client: HttpClient::new(rt, &location.ca_file, location.proxy.clone())?,
            worker: rt.worker("archive-keys"),
            keys: KeySource::new(rt, location)?,
            location: location.clone(),
        })
    }

    async fn credentials(&self) -> io::Result<Credentials> {
        let keys = Box::pin(self.keys.get(&self.rt, &*self.worker, &self.location)).await?;
        Ok(match keys.token {
            Some(token) => Credentials::new_with_token(keys.id, keys.secret, token),
            None => Credentials::new(keys.id, keys.secret),
        })
    }

    fn key(&self, path: &str) -> String {
        format!("{}{path}", self.location.prefix)
    }

    fn sign<'a>(&self, action: &impl S3Action<'a>) -> String {
        let now = Timestamp::from_second(self.rt.wall_now().unix_secs().cast_signed()).unwrap_or_default();
        action.sign_with_time(SIGNED_FOR, &now).into()
    }

    async fn send(&self, method: Method, url: String, headers: &[(&str, &str)], body: Bytes) -> io::Result<Bytes> {
        let (status, body) = self.client.send(method, &url, headers, body).await?;
        if status.is_success() { Ok(body) } else { Err(refusal(status, &String::from_utf8_lossy(&body))) }
    }
}

impl ObjectStore for S3Store {
    fn put(&self, path: String, object: Bytes) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            // A bucket with Object Lock refuses an upload without a checksum.
            let summed = object.clone();
            let sum = spawn::run_on(&*self.worker, move || BASE64_STANDARD.encode(Md5::digest(summed))).await;
            let sum = sum.map_err(|_gone| io::Error::other("the process is stopping"))?;
            let (credentials, key) = (self.credentials().await?, self.key(&path));
            let mut action = self.bucket.put_object(Some(&credentials), &key);
            action.headers_mut().insert("content-md5", sum.clone());
            self.send(Method::PUT, self.sign(&action), &[("content-md5", &sum)], object).await.map(drop)
        })
    }

    fn get(&self, path: String) -> BoxFuture<'_, io::Result<Bytes>> {
        Box::pin(async move {
            let credentials = self.credentials().await?;
            let url = self.sign(&self.bucket.get_object(Some(&credentials), &self.key(&path)));
            self.send(Method::GET, url, &[], Bytes::new()).await
        })
    }

    fn is_cold(&self, path: String) -> BoxFuture<'_, io::Result<bool>> {
        Box::pin(async move {
            let credentials = self.credentials().await?;
            let url = self.sign(&self.bucket.get_object(Some(&credentials), &self.key(&path)));
            match self.send(Method::GET, url, &[("range", "bytes=0-0")], Bytes::new()).await {
                Err(error) if matches!(error.kind(), COLD | ErrorKind::NotFound) => Ok(error.kind() == COLD),
                sent => sent.map(|_| false),
            }
        })
    }

    fn page(&self, folder: String, after: String, token: Option<String>) -> BoxFuture<'_, io::Result<Page>> {
        Box::pin(async move {
            let (credentials, prefix) = (self.credentials().await?, self.key(&folder) + "/");
            let mut action = self.bucket.list_objects_v2(Some(&credentials));
            action.with_prefix(prefix.clone());
            match token {
                Some(token) => action.with_continuation_token(token),
                None if after.is_empty() => {}
                None => action.with_start_after(format!("{prefix}{after}")),
            }
            let body = self.send(Method::GET, self.sign(&action), &[], Bytes::new()).await?;
            let mut page = page_of(&String::from_utf8_lossy(&body), &prefix).map_err(io::Error::other)?;
            page.names.retain(|name| *name > after);
            Ok(page)
        })
    }

    fn folders(&self, token: Option<String>) -> BoxFuture<'_, io::Result<Page>> {
        Box::pin(async move {
            let (credentials, prefix) = (self.credentials().await?, self.key(""));
            let mut action = self.bucket.list_objects_v2(Some(&credentials));
            action.with_prefix(prefix.clone());
            action.query_mut().insert("delimiter", "/");
            if let Some(token) = token {
                action.with_continuation_token(token);
            }
            let body = self.send(Method::GET, self.sign(&action), &[], Bytes::new()).await?;
            let Page { names, next } = page_of(&String::from_utf8_lossy(&body), &prefix).map_err(io::Error::other)?;
            let names = names.iter().filter_map(|name| Some(name.split_once('/')?.0.to_owned())).collect();
            Ok(Page { names, next })
        })
    }

    fn delete(&self, path: String) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let credentials = self.credentials().await?;
            let url = self.sign(&self.bucket.delete_object(Some(&credentials), &self.key(&path)));
            match self.send(Method::DELETE, url, &[], Bytes::new()).await {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                sent => sent.map(drop),
            }
        })
    }
}

/// Reads a listing of the keys that begin with `prefix`.
fn page_of(body: &str, prefix: &str) -> Result<Page, &'static str> {
    let root = body.split_once("<ListBucketResult").and_then(|(_, rest)| rest.split_once('>'));
    let (_, content) = root.ok_or("the response is no listing of S3: check the endpoint")?;
    // The parser demands AWS's namespace. Google has another one, and some servers have none.
    let body = format!("<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">{content}");
    let listing = ListObjectsV2::parse_response(&body)
        .map_err(|_| "the listing is malformed, or cut off without a token: the server must have ListObjectsV2")?;
    let folders = listing.common_prefixes.iter().map(|folder| &folder.prefix);
    let keys = listing.contents.iter().map(|object| &object.key).chain(folders);
    let names = keys.map(|key| key.strip_prefix(prefix).map(str::to_owned));
    let mut names: Vec<_> = names.collect::<Option<_>>().ok_or("the listing has keys outside the prefix")?;
    names.sort_unstable();
    Ok(Page { names, next: listing.next_continuation_token })
}

/// The error for a failure's response, with S3's code and reason. The rest of the body may repeat the signed request.
fn refusal(status: StatusCode, body: &str) -> io::Error {
    /// A longer word may be a token, a signature or a URL.
    const WORD_BYTES_MAX: usize = 32;
    const WORDS_MAX: usize = 40;
    let text_of = |tag: &str| {
        let text = body.split_once(tag).and_then(|(_, rest)| rest.split('<').next()).unwrap_or_default();
        let is_shown = |word: &str| word.len() <= WORD_BYTES_MAX && word.bytes().all(|byte| byte.is_ascii_graphic());
        let words = text.split_whitespace().take(WORDS_MAX).map(|word| if is_shown(word) { word } else { "…" });
        words.collect::<Vec<_>>().join(" ")
    };
    let (code, reason) = (text_of("<Code>"), text_of("<Message>"));
    let (kind, advice) = match (status.as_u16(), code.as_str()) {
        (_, "NoSuchKey") => return ErrorKind::NotFound.into(),
        (_, "NoSuchBucket") => (ErrorKind::InvalidInput, ": create the bucket, or correct its name"),
        (_, "InvalidObjectState") => {
            (COLD, ": retrieve it from cold storage, and exempt the archive from that lifecycle rule")
        }
        (_, "RequestTimeTooSkewed") => (ErrorKind::PermissionDenied, ": set this machine's clock"),
        (408 | 429 | 500 | 502..=504, _) | (_, "RequestTimeout") => (ErrorKind::ResourceBusy, ""),
        (401 | 403, _) => (ErrorKind::PermissionDenied, ": check the keys, their rights, and this machine's clock"),
        _ if status.is_redirection() || code.starts_with("Authorization") => {
            (ErrorKind::InvalidInput, ": check the region and the endpoint")
        }
        _ => (ErrorKind::InvalidInput, ""),
    };
    let reason = if reason.is_empty() { reason } else { format!(" ({reason})") };
    io::Error::new(
        kind,
        format!("S3 responds with {}{reason}{advice}", format!("{} {code}", status.as_u16()).trim_end()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_is_read_in_any_namespace_and_never_cut_silently() {
        let listing = |namespace: &str, content: &str| {
            page_of(&format!("<?xml version='1.0'?><ListBucketResult{namespace}>{content}</ListBucketResult>"), "p q/")
        };
        let one = "<EncodingType>url</EncodingType><Contents><Key>p+q/a</Key><Generation>1</Generation></Contents>";
        for namespace in ["", " xmlns='http://doc.s3.amazonaws.com/2006-03-01'"] {
            assert_eq!(listing(namespace, one), Ok(Page { names: vec!["a".to_owned()], next: None }));
        }
        let folder = "<EncodingType>url</EncodingType><CommonPrefixes><Prefix>p+q/1-a%2F</Prefix></CommonPrefixes>";
        assert_eq!(listing("", folder).unwrap().names, ["1-a/"]);
        let empty = "<IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>";
        assert_eq!(listing("", empty), Ok(Page { names: Vec::new(), next: Some("t".to_owned()) }));
        assert!(listing("", "<IsTruncated>true</IsTruncated>").is_err());
        assert!(listing("", "<Contents><Key>other/a</Key></Contents>").is_err());
    }

    #[test]
    fn a_refusal_has_the_reason_and_nothing_of_the_request() {
        let token = "t".repeat(40);
        let body =
            format!("<Code>InvalidRequest</Code><Message>Content-MD5 is\nrequired {token} \x1b</Message><X>key</X>");
        let error = refusal(StatusCode::BAD_REQUEST, &body);
        assert_eq!(error.to_string(), "S3 responds with 400 InvalidRequest (Content-MD5 is required … …)");
        assert_eq!(refusal(StatusCode::SERVICE_UNAVAILABLE, "<Code>SlowDown</Code>").kind(), ErrorKind::ResourceBusy);
    }
}
