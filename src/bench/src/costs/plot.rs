//! Draws the p99 against the number of nodes as SVG. Both axes are logarithmic.

use std::fmt::Write as _;

use super::nodes::{P99_MS_MAX, p99_figure};
use crate::driver::ServerKind;
use crate::driver::table::Line;
use crate::report::rounded;

/// The least distance between two labels of the horizontal axis.
const LABEL_WIDTH: f64 = 50.0;
const MS_TICKS: [f64; 5] = [1.0, 10.0, 100.0, 1000.0, 10_000.0];
const LEFT: f64 = 70.0;
const RIGHT: f64 = 600.0;
const TOP: f64 = 40.0;
const BOTTOM: f64 = 320.0;

/// Maps `value` from the range of `ticks` to `from..to`.
fn place(value: f64, ticks: &[f64], from: f64, to: f64) -> f64 {
    let (low, high) = (ticks[0], ticks[ticks.len() - 1]);
    (from + (to - from) * (value.clamp(low, high) / low).ln() / (high / low).ln()).round()
}

/// The picture of the lines of one row. `steps` are its numbers of nodes, in rising order.
pub fn svg(steps: &[u64], columns: &[ServerKind], lines: &[Line]) -> String {
    // A single step also needs an axis with two ends.
    let ends = [steps[0] as f64, (steps[steps.len() - 1] as f64).max(steps[0] as f64 + 1.0)];
    let (x, y) = (|nodes| place(nodes, &ends, LEFT, RIGHT), |ms| place(ms, &MS_TICKS, BOTTOM, TOP));
    let mut parts = vec![
        r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 640 380" font-family="sans-serif" font-size="13">"#
            .to_owned(),
        r#"<rect width="640" height="380" fill="white"/><text x="10" y="22">p99, ms</text>"#.to_owned(),
        r#"<text x="335" y="368" text-anchor="middle">Kubernetes nodes</text>"#.to_owned(),
    ];
    for ms in MS_TICKS {
        parts.push(format!(r#"<path d="M{LEFT} {}H{RIGHT}" stroke="lightgray"/>"#, y(ms)));
        parts.push(format!(r#"<text x="62" y="{}" text-anchor="end">{ms}</text>"#, y(ms) + 4.0));
    }
    let mut labelled = f64::NEG_INFINITY;
    for nodes in steps.iter().map(|nodes| *nodes as f64) {
        if x(nodes) < labelled + LABEL_WIDTH {
            continue;
        }
        labelled = x(nodes);
        parts.push(format!(r#"<text x="{}" y="342" text-anchor="middle">{}</text>"#, x(nodes), rounded(nodes)));
    }
    parts.push(format!(r#"<path d="M{LEFT} {}H{RIGHT}" stroke="black" stroke-dasharray="4"/>"#, y(P99_MS_MAX)));
    parts.push(format!(r#"<text x="{RIGHT}" y="{}" text-anchor="end">{P99_MS_MAX} ms</text>"#, y(P99_MS_MAX) - 5.0));
    for (column, number) in columns.iter().zip(0..) {
        let colour = match column {
            ServerKind::Quorate => "royalblue",
            ServerKind::Etcd => "chocolate",
            _ => "gray",
        };
        let mut points = String::new();
        for &nodes in steps {
            let line = lines.iter().find(|line| line.figure == p99_figure(nodes));
            if let Some(ms) = line.and_then(|line| line.values.get(column)) {
                let (x, y) = (x(nodes as f64), y(*ms));
                write!(points, "{x},{y} ").expect("a string takes any text");
                parts.push(format!(r#"<circle cx="{x}" cy="{y}" r="3" fill="{colour}"/>"#));
            }
        }
        parts.push(format!(r#"<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="2"/>"#));
        parts.push(format!(r#"<text x="{}" y="22" fill="{colour}">{}</text>"#, 380 + 80 * number, column.title()));
    }
    parts.join("\n") + "\n</svg>\n"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::figure::Outcome;
    use crate::driver::table;

    #[test]
    fn a_curve_has_the_steps_that_were_measured() {
        let outcome = Outcome::default().with(p99_figure(2500), 1.0, None).with(p99_figure(5000), None, None);
        let outcome = outcome.with(p99_figure(100_000), 1e9, None);
        let lines = table::lines("nodes", "", &[(ServerKind::Etcd, outcome)].into());
        assert!(svg(&[2500, 5000, 100_000], &[ServerKind::Etcd], &lines).contains(r#"points="70,320 600,40 ""#));
    }
}
