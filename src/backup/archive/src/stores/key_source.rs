//! Keeps the keys for S3 fresh: those in a file, and those that a token service gives for a web identity.

use std::io::{self, ErrorKind};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use http::{Method, StatusCode};
use jiff::Timestamp;
use quorate_runtime::clock::{self, MonoTime};
use quorate_runtime::spawn::{self, Worker};
use quorate_runtime::{Rt, disk};
use quorate_types::{Quoted, io_error_text};

use super::http::HttpClient;
use crate::keys::Keys;
use crate::location::S3Location;

/// A file of keys is read again after this time, because keys that expire are replaced there.
const KEYS_KEPT: Duration = Duration::from_secs(10);
/// A role's keys last for at least twice this time at AWS, whatever this machine's clock says.
const ROLE_KEPT_MAX: Duration = Duration::from_secs(450);
const RESPONSE_LIMIT: Duration = Duration::from_secs(5);

pub(super) struct KeySource {
    /// The keys, and when to renew them.
    known: Mutex<Option<(Keys, MonoTime)>>,
    token_service: Option<HttpClient>,
}

impl KeySource {
    /// Reads the files that `location` names. Nothing is sent yet.
    pub fn new(rt: &Rt, location: &S3Location) -> Result<Self, String> {
        let (mut known, mut token_service) = (None, None);
        if let Some(identity) = &location.web_identity {
            read_token(rt, &identity.token_file)?;
            token_service = Some(HttpClient::new(rt, &location.ca_file, identity.proxy.clone())?);
        } else if location.keys.is_none() {
            known = Some((read_keys(rt, location)?, rt.mono_now() + KEYS_KEPT));
        }
        Ok(Self { known: Mutex::new(known), token_service })
    }

    pub async fn get(&self, rt: &Rt, worker: &dyn Worker, location: &S3Location) -> io::Result<Keys> {
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let fresh = known.as_ref().filter(|(_, until)| rt.mono_now() < *until).map(|(keys, _)| keys);
        if let Some(keys) = location.keys.as_ref().or(fresh) {
            return Ok(keys.clone());
        }
        let (keys, kept) = match (self.renew(rt, worker, location).await, known) {
            (Ok(new), _) => new,
            (Err(error), None) => return Err(error),
            (Err(why), Some((old, _))) => {
                tracing::warn!(%why, "cannot renew the keys for S3; the old ones stay");
                (old, KEYS_KEPT)
            }
        };
        *self.known.lock().unwrap_or_else(PoisonError::into_inner) = Some((keys.clone(), rt.mono_now() + kept));
        Ok(keys)
    }

    /// New keys, and how long to keep them.
    async fn renew(&self, rt: &Rt, worker: &dyn Worker, location: &S3Location) -> io::Result<(Keys, Duration)> {
        let (job_rt, gone) = (rt.clone(), |_gone| io::Error::other("the process is stopping"));
        let Some((service, identity)) = self.token_service.as_ref().zip(location.web_identity.as_ref()) else {
            let location = location.clone();
            let keys = spawn::run_on(worker, move || read_keys(&job_rt, &location)).await.map_err(gone)?;
            return Ok((keys.map_err(io::Error::other)?, KEYS_KEPT));
        };
        let file = identity.token_file.clone();
        let token =
            spawn::run_on(worker, move || read_token(&job_rt, &file)).await.map_err(gone)?.map_err(io::Error::other)?;
        let form = form_urlencoded::Serializer::new(String::new())
            .extend_pairs([("Action", "AssumeRoleWithWebIdentity"), ("Version", "2011-06-15")])
            .extend_pairs([
                ("RoleArn", &identity.role),
                ("RoleSessionName", &identity.session),
                ("WebIdentityToken", &token),
            ])
            .finish();
        let failed = |kind: ErrorKind, why: String| {
            io::Error::new(kind, format!("cannot assume the role {}: {why}", Quoted(&identity.role)))
        };
        let asking = service.send(
            Method::POST,
            &identity.endpoint,
            &[("content-type", "application/x-www-form-urlencoded")],
            form.into(),
        );
        let response =
            clock::timeout(&**rt, RESPONSE_LIMIT, asking).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let (status, body) = response.map_err(|error| failed(ErrorKind::Other, error.to_string()))?;
        let body = String::from_utf8_lossy(&body);
        let field = |tag: &str| Some(body.split_once(tag)?.1.split_once('<')?.0.trim().to_owned());
        let (Some(id), Some(secret)) = (field("<AccessKeyId>"), field("<SecretAccessKey>")) else {
            // The rest of the response may repeat the token.
            let code =
                field("<Code>").filter(|code| code.bytes().all(|byte| byte.is_ascii_alphabetic())).unwrap_or_default();
            let (kind, advice) = trouble(status, &code);
            return Err(failed(kind, format!("the token service responds with {} {code}: {advice}", status.as_u16())));
        };
        let expires_secs = field("<Expiration>")
            .and_then(|text| text.parse::<Timestamp>().ok())
            .map_or(u64::MAX, |at| at.as_second().cast_unsigned());
        let half_life = Duration::from_secs(expires_secs.saturating_sub(rt.wall_now().unix_secs()) / 2);
        Ok((
            Keys { id, secret, token: field("<SessionToken>") },
            half_life.clamp(Duration::from_secs(1), ROLE_KEPT_MAX),
        ))
    }
}

/// What a response of the token service without keys means: whether to try again, and the advice for the operator.
fn trouble(status: StatusCode, code: &str) -> (ErrorKind, &'static str) {
    match (status.as_u16(), code) {
        (408 | 429 | 500 | 502..=504, _) | (_, "Throttling" | "RequestLimitExceeded" | "IDPCommunicationError") => {
            (ErrorKind::ResourceBusy, "it is busy, or cannot reach the identity provider; try again later")
        }
        // A new role or provider takes a moment to be known, and the file of the token is replaced now and then. So
        // these get the few attempts of any error.
        (_, "AccessDenied") => (ErrorKind::Other, "check the role's trust policy"),
        (_, "ExpiredToken" | "ExpiredTokenException") => {
            (ErrorKind::Other, "renew the token in AWS_WEB_IDENTITY_TOKEN_FILE")
        }
        (_, "InvalidIdentityToken" | "IDPRejectedClaim") => {
            (ErrorKind::Other, "check the token's audience, and that the account has its OIDC provider")
        }
        _ => (ErrorKind::Other, "check AWS_ROLE_ARN, the region and the endpoint of the token service"),
    }
}

fn read_token(rt: &Rt, file: &str) -> Result<String, String> {
    let failed = |error| format!("cannot read AWS_WEB_IDENTITY_TOKEN_FILE {}: {}", Quoted(file), io_error_text(&error));
    Ok(String::from_utf8_lossy(&disk::read_file(&**rt, file.as_ref()).map_err(failed)?).trim().to_owned())
}

fn read_keys(rt: &Rt, S3Location { keys_file, profile, .. }: &S3Location) -> Result<Keys, String> {
    let failed = |why: String| format!("cannot read the keys for S3 from {}: {why}", Quoted(keys_file));
    let content = disk::read_file(&**rt, keys_file.as_ref()).map_err(|error| failed(io_error_text(&error)))?;
    Keys::of_file(&content, profile).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_token_service_is_awaited_and_only_a_denial_blames_the_trust_policy() {
        for (status, code, is_busy) in [
            (400, "Throttling", true),
            (400, "IDPCommunicationError", true),
            (503, "", true),
            (400, "ExpiredTokenException", false),
            (400, "InvalidIdentityToken", false),
            (404, "", false),
            (403, "AccessDenied", false),
        ] {
            let (kind, advice) = trouble(StatusCode::from_u16(status).unwrap(), code);
            assert_eq!(kind == ErrorKind::ResourceBusy, is_busy, "{code}");
            assert_eq!(advice.contains("trust policy"), code == "AccessDenied", "{code}");
        }
    }
}
