//! A build without the feature `export`. No span can exist, so the code that describes calls needs no conditions.
#![expect(missing_docs, reason = "`span` and `tracer` document these items")]

use http::HeaderMap;
use quorate_runtime::Rt;

use crate::TraceOptions;

#[derive(Clone)]
pub struct Attribute;

pub fn text(_name: &str, _value: impl AsRef<[u8]>) -> Attribute {
    Attribute
}

pub fn number(_name: &str, _value: i64) -> Attribute {
    Attribute
}

pub fn flag(_name: &str, _value: bool) -> Attribute {
    Attribute
}

#[derive(Clone)]
pub struct Span(std::convert::Infallible);

impl Span {
    pub fn child(&self, _name: &str, _: Vec<Attribute>) -> Self {
        match self.0 {}
    }
    pub fn describe(&self, _: impl IntoIterator<Item = Attribute>) {}
    pub fn event(&self, _name: &str, _: Vec<Attribute>) {}
    pub fn fail(&self, _message: &str) {}
    pub fn end(&self) {}
}

#[derive(Clone, Debug)]
pub struct Tracer;

impl Tracer {
    pub fn start(_: &Rt, _: TraceOptions) -> Self {
        Self
    }
    pub fn begin(&self, _name: &'static str, _: &HeaderMap) -> Option<Span> {
        None
    }
    pub async fn flush(&self) {}
}
