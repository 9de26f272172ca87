//! The page `/debug/requests`. It shows a table of all services, and, if the query names a service and a column, the
//! calls in that column.

use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use http::{Response, StatusCode, Uri};
use quorate_http_server::pages::{query, response};
use quorate_runtime::clock::MonoTime;

use super::{Family, LENGTHS, RecentCalls, RecordedCall};
use crate::body::ApiBody;

/// The path of the page.
pub const PATH: &str = "/debug/requests";

/// The name of the last column, after those of [`LENGTHS`].
const ERRORS: &str = "errors";

impl RecentCalls {
    /// Responds to a request for the page.
    pub fn handle(&self, uri: &Uri) -> Response<ApiBody> {
        let wanted = query::values(uri, "fam").next().zip(query::values(uri, "b").next());
        let column = wanted.and_then(|(family, column)| Some((family, column.parse::<i64>().ok()?)));
        response::respond(StatusCode::OK, response::HTML, Bytes::from(self.page(column)))
    }

    /// The table of all services. If `wanted` names a service and a column, its calls follow. Column -1 has the calls
    /// in flight.
    fn page(&self, wanted: Option<(String, i64)>) -> String {
        let now = self.rt.mono_now();
        let mut text = format!(
            "<!DOCTYPE html>\n<html><head><title>{PATH}</title><style>td, th {{ padding: 0 1em; text-align: left }} \
             .number {{ text-align: right }}</style></head><body>\n<h1>{PATH}</h1>\n<table>\n"
        );
        self.with(|families| {
            for (service, family) in families.iter() {
                family.row(service, &mut text);
            }
            text.push_str("</table>\n");
            if let Some((name, column)) = wanted
                && let Some((service, family)) = families.iter().find(|(service, _)| family_name(service) == name)
            {
                family.calls(service, column, now, &mut text);
            }
        });
        text.push_str("</body></html>\n");
        text
    }
}

/// The name of a service on the page of Go's gRPC server.
fn family_name(service: &str) -> String {
    format!("grpc.Recv.{service}")
}

impl Family {
    /// Appends the row of a service. Writing to a string cannot fail, here and below.
    fn row(&self, service: &str, text: &mut String) {
        let family = family_name(service);
        text.push_str("<tr>");
        let mut cell = |name: &str, column: i64, is_empty: bool| {
            let _ = match is_empty {
                true => write!(text, "<td>[{name}]</td>"),
                false => write!(text, "<td><a href=\"?fam={family}&amp;b={column}\">[{name}]</a></td>"),
            };
        };
        cell(&family, 0, true);
        cell(&format!("{} active", self.active.len()), -1, self.active.is_empty());
        let names = LENGTHS.iter().map(|(name, _)| *name).chain([ERRORS]);
        for ((name, ended), column) in names.zip(&self.ended).zip(0..) {
            cell(name, column, ended.is_empty());
        }
        text.push_str("</tr>\n");
    }

    fn calls(&self, service: &str, column: i64, now: MonoTime, text: &mut String) {
        let _ = write!(
            text,
            "<hr>\n<h3>Family: {}</h3>\n<table>\n<tr><th>When</th><th>Elapsed (s)</th><th></th><th></th></tr>\n",
            family_name(service)
        );
        let mut line = |call: &RecordedCall, took: Duration, how: &str| {
            let begun = jiff::Timestamp::from_nanosecond(call.begun_wall.unix_nanos().into());
            let begun = begun.map(|at| format!("{at:.6}")).unwrap_or_default();
            let _ = writeln!(
                text,
                "<tr><td>{begun}</td><td class=\"number\">{:.6}</td><td>/{}/{}</td><td>{how}</td></tr>",
                took.as_secs_f64(),
                call.method.service(),
                call.method.name()
            );
        };
        match usize::try_from(column) {
            Err(_negative) => self.active.values().rev().for_each(|call| line(call, now - call.begun_at, "")),
            Ok(column) => {
                let ended = self.ended.get(column).into_iter().flatten();
                ended.for_each(|(call, took, code)| line(call, *took, &format!("{code:?}")));
            }
        }
        text.push_str("</table>\n");
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use quorate_runtime_tokio::TokioRuntime;
    use tonic::Code;

    use super::super::KEPT;
    use super::*;
    use quorate_http_server::Method;

    #[test]
    fn the_page_shows_active_and_recent_calls() {
        TokioRuntime::run(1, async |rt| {
            let calls = RecentCalls::new(rt.clone());
            let watch = calls.begin(Method::Watch);
            for code in [Code::Ok; 12].into_iter().chain([Code::Unavailable]) {
                calls.begin(Method::Put).end(code);
            }
            let show = async |path: &str| {
                let response = calls.handle(&path.parse().unwrap());
                assert_eq!(response.status(), StatusCode::OK);
                String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap()
            };
            let all = show(PATH).await;
            assert!(all.contains("[grpc.Recv.etcdserverpb.KV]") && all.contains("[0 active]"), "{all}");
            assert!(all.contains("<a href=\"?fam=grpc.Recv.etcdserverpb.Watch&amp;b=-1\">[1 active]</a>"), "{all}");
            let active = show("/debug/requests?fam=grpc.Recv.etcdserverpb.Watch&b=-1").await;
            assert!(active.contains("/etcdserverpb.Watch/Watch"), "{active}");
            let ended = show("/debug/requests?fam=grpc.Recv.etcdserverpb.KV&b=0").await;
            assert_eq!(ended.matches("/etcdserverpb.KV/Put").count(), KEPT, "{ended}");
            let failed = show("/debug/requests?fam=grpc.Recv.etcdserverpb.KV&b=8").await;
            assert_eq!((failed.matches("/etcdserverpb.KV/Put").count(), failed.matches("Unavailable").count()), (1, 1));
            watch.end(Code::Cancelled);
            assert!(!show(PATH).await.contains("[1 active]"));
        });
    }
}
