//! Describes a request to the v2 API. The `curl` line that `--debug` prints for a request hides its password.

use bytes::Bytes;

use super::url::{ServerUrl, form};
use crate::output::json::quoted;
use crate::text::shell_quoted;

/// What [`Request::curl`] shows instead of a password.
const HIDDEN: &str = "\"*****\"";

/// The name of the JSON field that holds a password.
pub const PASSWORD: &str = "password";

/// The body of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum V2RequestBody {
    /// The request has no body.
    None,
    /// An HTML form.
    Form(Vec<(&'static str, Vec<u8>)>),
    /// A JSON object: names, and values in JSON.
    Json(Vec<(&'static str, String)>),
}

/// An HTTP request to the v2 API, for any server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The method.
    pub method: &'static str,
    /// The path before escaping.
    pub path: Vec<u8>,
    /// Names and values after the question mark.
    pub query: Vec<(&'static str, Vec<u8>)>,
    /// The body: nothing, a form or a JSON object.
    pub body: V2RequestBody,
    /// True if the response comes only after the next change of a key.
    pub waits: bool,
    /// If true, the request is not sent to another server after a failure, because it may have been executed.
    pub only_once: bool,
}

impl Request {
    /// A request for a path, without a query and a body.
    pub fn new(method: &'static str, path: impl Into<Vec<u8>>) -> Self {
        Self { method, path: path.into(), query: Vec::new(), body: V2RequestBody::None, waits: false, only_once: false }
    }

    /// Adds a value to the query.
    pub fn with(mut self, name: &'static str, value: impl ToString) -> Self {
        self.query.push((name, value.to_string().into_bytes()));
        self
    }

    /// Sets the body to a JSON object.
    pub fn with_json(self, fields: Vec<(&'static str, String)>) -> Self {
        Self { body: V2RequestBody::Json(fields), ..self }
    }

    /// The bytes of the body with their type.
    pub fn content(&self) -> (Bytes, Option<&'static str>) {
        match &self.body {
            V2RequestBody::None => (Bytes::new(), None),
            V2RequestBody::Form(values) => (form(values).into(), Some("application/x-www-form-urlencoded")),
            V2RequestBody::Json(fields) => (object(fields, false).into(), Some("application/json")),
        }
    }

    /// A command line for the program `curl` that sends the same request. Passwords are hidden.
    pub fn curl(&self, endpoint: &ServerUrl) -> String {
        let target = endpoint.target(&self.path, &self.query);
        let server = endpoint.to_string();
        let server = server.splitn(4, '/').take(3).collect::<Vec<_>>().join("/");
        let body = match &self.body {
            V2RequestBody::None => None,
            V2RequestBody::Form(values) => Some(form(values)),
            V2RequestBody::Json(fields) => Some(object(fields, true)),
        };
        let body = body.map(|body| format!(" -d {}", shell_quoted(&body))).unwrap_or_default();
        format!("curl -X {} {server}{target}{body}", self.method)
    }
}

/// Formats a JSON object. With `hides_password`, stars replace the password.
fn object(fields: &[(&str, String)], hides_password: bool) -> String {
    let field = |(name, value): &(&str, String)| {
        let value = if hides_password && *name == PASSWORD { HIDDEN } else { value };
        format!("{}:{value}", quoted(name))
    };
    format!("{{{}}}", fields.iter().map(field).collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn curl_lines_hide_passwords() {
        let endpoint = ServerUrl::parse("http://ann:secret@a:1").unwrap();
        let user = vec![("user", quoted("ann")), (PASSWORD, quoted("secret")), ("roles", "null".into())];
        let request = Request::new("PUT", "/v2/auth/users/ann").with_json(user);
        assert_eq!(request.content().0, r#"{"user":"ann","password":"secret","roles":null}"#);
        let line = request.curl(&endpoint);
        let body = r#"{\"user\":\"ann\",\"password\":\"*****\",\"roles\":null}"#;
        assert_eq!(line, format!("curl -X PUT http://a:1/v2/auth/users/ann -d \"{body}\""));
        let line = Request::new("GET", "/v2/keys/a b").with("quorum", false).curl(&endpoint);
        assert_eq!(line, "curl -X GET http://a:1/v2/keys/a%20b?quorum=false");
    }
}
