//! Errors of the v2 API. Errors about keys have a number, a cause and the store's index. All other errors have only a
//! message.
//!
//! All handlers of the v2 API make their error responses with it.

use bytes::Bytes;
use http::header::HeaderName;
use http::{Response, StatusCode};
use quorate_http_server::pages::response::{JSON, respond};
use quorate_member::V2Error;
use quorate_store::v2::{self, ErrorCode};
use quorate_types::Error;

use super::json::Json;
use super::path::KEYS;
use crate::body::ApiBody;

/// The header with the index of the store.
pub const INDEX: HeaderName = HeaderName::from_static("x-etcd-index");

/// An error about a request for keys. If its cause names a key, the store's prefix `/1` is removed from that key.
#[derive(Debug, PartialEq, Eq)]
pub struct KeyError(v2::Error);

/// An error that is found before the request reaches the store.
pub fn invalid(code: ErrorCode, cause: impl Into<String>) -> KeyError {
    KeyError(v2::Error { code, cause: cause.into(), index: 0 })
}

impl From<v2::Error> for KeyError {
    fn from(error: v2::Error) -> Self {
        let cause = error.cause.strip_prefix(KEYS).map(str::to_owned);
        KeyError(v2::Error { cause: cause.unwrap_or(error.cause), ..error })
    }
}

impl From<Error> for KeyError {
    fn from(error: Error) -> Self {
        tracing::warn!(internal_server_error = %error, "v2 response error");
        invalid(ErrorCode::RaftInternal, error.message())
    }
}

impl From<V2Error> for KeyError {
    fn from(error: V2Error) -> Self {
        match error {
            V2Error::Store(error) => error.into(),
            V2Error::Server(error) => error.into(),
        }
    }
}

impl KeyError {
    fn status(&self) -> StatusCode {
        match self.0.code {
            ErrorCode::KeyNotFound => StatusCode::NOT_FOUND,
            ErrorCode::NotFile | ErrorCode::DirNotEmpty => StatusCode::FORBIDDEN,
            ErrorCode::Unauthorized => StatusCode::UNAUTHORIZED,
            ErrorCode::TestFailed | ErrorCode::NodeExist => StatusCode::PRECONDITION_FAILED,
            ErrorCode::RaftInternal | ErrorCode::LeaderElect => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::BAD_REQUEST,
        }
    }

    /// The response for this error.
    pub fn response(&self) -> Response<ApiBody> {
        let v2::Error { code, cause, index } = &self.0;
        let mut json = Json::default();
        json.raw("{\"errorCode\":").number(code.number()).raw(",\"message\":").string(code.message());
        if !cause.is_empty() {
            json.raw(",\"cause\":").string(cause);
        }
        json.raw(",\"index\":").number(index).raw("}\n");
        let mut response = respond(self.status(), JSON, Bytes::from(json.into_text()));
        response.headers_mut().insert(INDEX, (*index).into());
        response
    }
}

/// An error of the requests that are not about keys.
#[derive(Debug, PartialEq, Eq)]
pub enum ApiError {
    /// A status and a message.
    Refused(StatusCode, String),
    /// The store's error, as for keys.
    Store(KeyError),
}

impl ApiError {
    /// A refusal about users and roles. As in etcd, its text begins with `auth: `.
    pub fn about_users(status: StatusCode, text: impl std::fmt::Display) -> Self {
        Self::Refused(status, format!("auth: {text}"))
    }

    /// The error for a client whose credentials do not allow the request.
    pub fn unauthorized() -> Self {
        Self::Refused(StatusCode::UNAUTHORIZED, "Insufficient credentials".to_owned())
    }

    /// The error for a request that the cluster could not execute. As in etcd, only the log has the reason.
    pub fn internal(error: impl std::fmt::Display) -> Self {
        tracing::warn!(internal_server_error = %error, "v2 response error");
        Self::Refused(StatusCode::INTERNAL_SERVER_ERROR, "Internal Server Error".to_owned())
    }

    /// The response for this error.
    pub fn response(&self) -> Response<ApiBody> {
        match self {
            Self::Refused(status, message) => {
                let mut json = Json::default();
                json.raw("{\"message\":").string(message).raw("}");
                respond(*status, JSON, Bytes::from(json.into_text()))
            }
            Self::Store(error) => error.response(),
        }
    }
}

impl From<V2Error> for ApiError {
    fn from(error: V2Error) -> Self {
        match error {
            V2Error::Store(error) => Self::Store(error.into()),
            V2Error::Server(error) => Self::internal(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(response: Response<ApiBody>) -> (u16, String) {
        let status = response.status().as_u16();
        let ApiBody::Plain(body) = response.into_body() else { panic!("a plain body") };
        (status, String::from_utf8(body.to_vec()).unwrap())
    }

    #[test]
    fn errors_have_the_form_of_etcd() {
        let error = invalid(ErrorCode::InvalidField, "invalid value for \"wait\"");
        assert_eq!(error.response().headers()[INDEX], "0");
        assert_eq!(
            shown(error.response()),
            (400, "{\"errorCode\":209,\"message\":\"Invalid field\",\"cause\":\"invalid value for \\\"wait\\\"\",\"index\":0}\n".to_owned())
        );
        let error = KeyError::from(v2::Error { code: ErrorCode::NodeExist, cause: KEYS.to_owned(), index: 7 });
        assert_eq!(
            shown(error.response()),
            (412, "{\"errorCode\":105,\"message\":\"Key already exists\",\"index\":7}\n".to_owned())
        );
        assert_eq!(
            shown(ApiError::unauthorized().response()),
            (401, "{\"message\":\"Insufficient credentials\"}".to_owned())
        );
        assert_eq!(KeyError::from(Error::Timeout).response().status(), StatusCode::INTERNAL_SERVER_ERROR);
    }
}
