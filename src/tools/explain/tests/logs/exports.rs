//! One incident, as collectors and support bundles export it.

use serde_json::{Value, json};

use super::*;

fn rfc(line: &Line) -> String {
    format!("2024-05-06T{}Z", clock(line.1))
}

fn millis(line: &Line) -> u64 {
    1_714_996_800_000 + (line.1 * 1000.0).round() as u64
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut packed = GzEncoder::new(Vec::new(), Compression::default());
    packed.write_all(bytes).unwrap();
    packed.finish().unwrap()
}

/// The incident, with so many lines before it that no export fits into 16 KiB.
fn long_log() -> Vec<Line> {
    let filler = (0..200).map(|at| (at % 3, 2.0 + at as f64 / 4.0, format!("compacted raft log at {at}")));
    let mut all = [slow_disk(), filler.collect()].concat();
    all.sort_by(|one, other| one.1.total_cmp(&other.1));
    all
}

#[test]
fn records_are_read_one_a_line_and_as_one_array() {
    let parsed = |line: &Line| serde_json::from_str::<Value>(&json(line)).unwrap();
    type Form<'a> = &'a dyn Fn(&Line, &str) -> Value;
    let forms: [(&str, Form<'_>); 9] = [
        (
            "Fluent Bit",
            &|line, pod| json!({"date": 1.7e9, "log": json(line), "kubernetes": {"pod_name": pod, "host": "n"}}),
        ),
        ("Fluent Bit, merged", &|line, pod| {
            let mut record = parsed(line);
            record["kubernetes"] = json!({"pod_name": pod});
            record
        }),
        (
            "Filebeat",
            &|line, pod| json!({"@timestamp": rfc(line), "log": {"offset": 7, "file": {"path": "/a"}}, "message": text(line), "host": {"name": pod}}),
        ),
        ("Loki", &|line, pod| json!({"labels": {"pod": pod}, "line": json(line), "timestamp": rfc(line)})),
        (
            "CloudWatch",
            &|line, pod| json!({"logStreamName": pod, "timestamp": millis(line), "message": text(line), "eventId": "9"}),
        ),
        (
            "CloudWatch of Fluent Bit",
            &|line, pod| json!({"timestamp": millis(line), "message": json!({"log": json(line), "kubernetes": {"pod_name": pod}}).to_string()}),
        ),
        (
            "Google's JSON",
            &|line, pod| json!({"jsonPayload": parsed(line), "resource": {"labels": {"pod_name": pod}}, "timestamp": rfc(line)}),
        ),
        (
            "Google's text",
            &|line, pod| json!({"textPayload": text(line), "severity": "ERROR", "resource": {"labels": {"pod_name": pod}}, "timestamp": rfc(line)}),
        ),
        (
            "stern",
            &|line, pod| json!({"message": json(line), "nodeName": "n", "podName": pod, "containerName": "etcd"}),
        ),
    ];
    for (name, form) in forms {
        let records = Vec::from_iter(long_log().iter().map(|line| form(line, NAMES[line.0])));
        let newest_first = Vec::from_iter(records.iter().rev());
        let hits = Vec::from_iter(records.iter().map(|record| json!({"_id": "x", "_source": record})));
        for (layout, file) in [
            ("lines", records.iter().map(|record| record.to_string() + "\n").collect()),
            ("array", json!(records).to_string()),
            ("indented, newest first", serde_json::to_string_pretty(&newest_first).unwrap()),
            ("events", serde_json::to_string_pretty(&json!({"events": records, "searchedLogStreams": []})).unwrap()),
            ("hits", json!({"took": 3, "hits": {"total": {"value": 9}, "hits": hits}}).to_string()),
        ] {
            assert_slow_disk(&explain(&[file]), &format!("{name}, {layout}"));
        }
    }
}

#[test]
fn responses_of_queries_are_read() {
    let logs = long_log();
    let stream = |member: usize| {
        let own = logs.iter().filter(|line| line.0 == member).rev();
        let values = Vec::from_iter(own.map(|line| json!([format!("{}000000", millis(line)), json(line)])));
        json!({"stream": {"pod": NAMES[member]}, "values": values})
    };
    let loki = json!({"status": "success", "data": {"resultType": "streams", "result": ([0, 1, 2].map(stream))}});
    assert_slow_disk(&explain(&[loki.to_string()]), "Loki");
    let row = |line: &Line| json!([{"field": "@logStream", "value": NAMES[line.0]}, {"field": "@message", "value": json(line)}]);
    let insights = json!({"results": Vec::from_iter(logs.iter().map(row)), "status": "Complete"}).to_string();
    assert_slow_disk(&explain(&[&insights]), "CloudWatch");
    assert_slow_disk(&explain(&[format!("```json\n{insights}\n```\n")]), "fenced");
    let cut = explain(&[&insights[..insights.len() - 60]]);
    assert_slow_disk(&cut, "cut off");
    assert!(words(&cut).contains("The rest of file0.log: it is cut off."), "{}", words(&cut));
}

#[test]
fn prefixes_of_collectors_name_the_member() {
    type Form<'a> = &'a dyn Fn(&Line, &str) -> String;
    let prefixes: [Form<'_>; 5] = [
        &|_, pod| format!("{pod} etcd"),
        &|_, pod| format!("kube-system {pod} etcd"),
        &|line, pod| format!("kube-system {pod} etcd {}", rfc(line)),
        &|line, pod| format!("{} {pod}", rfc(line)),
        &|line, pod| format!("{} {{app=\"etcd\", pod=\"{pod}\"}}", rfc(line)),
    ];
    for prefix in prefixes {
        for form in [json, text] {
            let file = log(&slow_disk(), &|line| format!("{} {}", prefix(line, NAMES[line.0]), form(line)));
            assert_slow_disk(&explain(&[&file]), file.lines().next().unwrap());
        }
    }
}

#[test]
fn a_table_is_read_by_its_header() {
    for (separator, title) in [(",", ""), (";", "\u{feff}Export of May\r\n\r\n"), ("\t", "")] {
        let row = |line: &Line| {
            let cells = [format!("id{}x", millis(line)), rfc(line), NAMES[line.0].to_owned(), json(line)];
            cells.map(|cell| format!("\"{}\"", cell.replace('"', "\"\""))).join(separator) + "\r"
        };
        let file =
            format!("{title}{}\r\n{}", ["Id", "Time", "Pod", "Message"].join(separator), log(&slow_disk(), &row));
        let logs = explain(&[&file]);
        assert_slow_disk(&logs, separator);
        let line = 1 + file.lines().position(|line| line.contains("3.25s")).unwrap();
        assert!(words(&logs).contains(&format!("file0.log:{line} 12:01:02 sync")), "{}", words(&logs));
    }
}

#[test]
fn a_bundle_is_unpacked_and_its_other_programs_are_no_members() {
    let texts = files(&slow_disk(), &json);
    let path = |at: usize| format!("b/namespaces/etcd/pods/{}/etcd/etcd/logs/current.log.gz", NAMES[at]);
    let mut entries = Vec::from_iter((0..3).map(|at| (path(at), gzip(texts[at].as_bytes()))));
    let client = r#"{"level":"warn","ts":"2024-05-06T12:01:00Z","caller":"app/main.go:1","msg":"etcdserver: request timed out"}"#;
    entries.push(("b/app.log".to_owned(), client.into()));
    entries.push(("b/notes.txt".to_owned(), b"we saw apply request took too long again".into()));
    entries.push(("b/etcd".to_owned(), b"\x7fELF\nwal: crc mismatch\n".into()));
    let mut bundle = tar::Builder::new(Vec::new());
    for (path, bytes) in entries {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        bundle.append_data(&mut header, path, &bytes[..]).unwrap();
    }
    let logs = explain(&[gzip(&bundle.into_inner().unwrap())]);
    let members = logs.members.iter().filter(|member| member.standing == quorate_explain::Standing::Member);
    assert_eq!(Vec::from_iter(members.map(|member| &member.name)), NAMES);
    assert_eq!(blamed(&logs), "slow-disk ash");
}
