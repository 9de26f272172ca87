//! Writes a timeline in Chrome's Trace Event Format, which Perfetto opens. A lane becomes a process.

use serde_json::{Value, json};

use crate::data::{Lane, Micros, Timeline};

/// Returns `timeline` as a JSON file for Perfetto.
pub fn perfetto(timeline: &Timeline) -> String {
    let mut events: Vec<_> =
        timeline.lanes.iter().zip(1..).flat_map(|(lane, process)| of_lane(lane, process)).collect();
    if let Some(moment) = &timeline.moment {
        events.push(json!({ "ph": "i", "s": "g", "pid": 0, "tid": 0, "ts": moment.from, "name": moment.text }));
    }
    json!({ "traceEvents": events }).to_string()
}

/// A beginning, an end and a text.
type Slice = (Micros, Micros, String);

fn of_lane(lane: &Lane, process: u64) -> Vec<Value> {
    let mut events = vec![json!({ "ph": "M", "pid": process, "name": "process_name", "args": { "name": lane.name } })];
    let bands = lane.bands.iter().map(|band| {
        let term = band.term.map_or_else(String::new, |term| format!(", term {term}"));
        (band.from, band.to, format!("{:?}{term}", band.role))
    });
    let tracks: [(&str, Vec<Slice>); 3] = [
        ("role", bands.collect()),
        ("faults", lane.spans.iter().map(|span| (span.from, span.to, span.text.clone())).collect()),
        ("events", lane.events.iter().map(|event| (event.from, event.to, event.text.clone())).collect()),
    ];
    // Numbers of threads are unique in the whole trace.
    let mut thread = process << 16;
    for (name, slices) in tracks {
        for row in rows(slices) {
            thread += 1;
            events.push(
                json!({ "ph": "M", "pid": process, "tid": thread, "name": "thread_name", "args": { "name": name } }),
            );
            events.extend(row.into_iter().map(|(from, to, text)| {
                json!({ "ph": "X", "pid": process, "tid": thread, "ts": from, "dur": to - from, "name": text })
            }));
        }
    }
    for (name, points) in [("commit", &lane.commit), ("applied", &lane.applied)] {
        let point =
            |&(at, index)| json!({ "ph": "C", "pid": process, "ts": at, "name": name, "args": { "index": index } });
        events.extend(points.iter().map(point));
    }
    events
}

/// Spreads `slices` over rows in which none overlap. Perfetto drops a slice that overlaps another one of its thread.
fn rows(mut slices: Vec<Slice>) -> Vec<Vec<Slice>> {
    slices.sort();
    let mut rows: Vec<Vec<Slice>> = Vec::new();
    for slice in slices {
        match rows.iter_mut().find(|row| row.last().is_some_and(|last| last.1 <= slice.0)) {
            Some(row) => row.push(slice),
            None => rows.push(vec![slice]),
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::Span;

    #[test]
    fn spans_that_overlap_get_different_threads() {
        let spans = [(0, 10), (10, 12), (5, 20)].map(|(from, to)| Span { from, to, text: "a \"fault\"".to_owned() });
        let lane = Lane { spans: spans.into(), commit: vec![(3, 7)], ..Lane::default() };
        let trace: Value =
            serde_json::from_str(&perfetto(&Timeline { lanes: vec![lane], ..Timeline::default() })).unwrap();
        let of = |phase| trace["traceEvents"].as_array().unwrap().iter().filter(move |event| event["ph"] == phase);
        let slices: Vec<_> =
            of("X").map(|event| ["tid", "ts", "dur"].map(|key| event[key].as_u64().unwrap())).collect();
        assert_eq!(slices, [[0x1_0001, 0, 10], [0x1_0001, 10, 2], [0x1_0002, 5, 15]]);
        assert_eq!(of("C").map(|event| &event["args"]["index"]).collect::<Vec<_>>(), [7]);
    }
}
