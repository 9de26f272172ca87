//! Writes a page as HTML.

use crate::data::{Body, Page, Section, Timeline, Verdict};

const STYLE: &str = include_str!("../page/style.css");
const TIMELINE: &str = include_str!("../page/timeline.html");

/// The modules of the script. Each uses only those before it.
const MODULES: [&str; 3] =
    [include_str!("../page/model.js"), include_str!("../page/chart.js"), include_str!("../page/main.js")];

/// The browser must load nothing, whatever the page contains.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; base-uri 'none'";

/// Returns `page` as a complete HTML file.
pub fn html(page: &Page) -> String {
    let verdict = match page.verdict {
        Verdict::Good => "good",
        Verdict::Bad => "bad",
        Verdict::Open => "open",
    };
    let (title, headline, summary) = (escaped(&page.title), escaped(&page.headline), escaped(&page.summary));
    let sections: String = page.sections.iter().map(section).collect();
    let (timeline, scripts) = match page.timeline.lanes.is_empty() {
        true => ("", String::new()),
        false => (TIMELINE, scripts(&page.timeline)),
    };
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"{POLICY}\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>{title}</title>\n<style>\n{STYLE}</style>\n\
         <header class=\"{verdict}\"><p id=\"title\">{title}</p><h1>{headline}</h1><p id=\"summary\">{summary}</p></header>\n\
         {timeline}{sections}{scripts}</html>\n"
    )
}

fn scripts(timeline: &Timeline) -> String {
    // Without a `<`, no text can end the element or open a comment in it.
    let data = serde_json::to_string(timeline).expect("it has only texts and numbers").replace('<', "\\u003c");
    // A module in a page cannot import another one. So they become one module, and their imports are dropped.
    let lines = MODULES.iter().flat_map(|module| module.split_inclusive('\n'));
    let script: String = lines.filter(|line| !line.starts_with("import ")).collect();
    format!(
        "<script type=\"application/json\" id=\"data\">{data}</script>\n<script type=\"module\">\n{script}</script>\n"
    )
}

fn section(section: &Section) -> String {
    let body = match &section.body {
        Body::Words(text) => format!("<p>{}</p>", escaped(text)),
        Body::Code(text) => format!("<pre>\n{}</pre>", escaped(text)),
        Body::Table(rows) => {
            let row = |(number, cells): (usize, &Vec<String>)| {
                let tag = if number == 0 { "th" } else { "td" };
                let cells: String = cells.iter().map(|cell| format!("<{tag}>{}</{tag}>", escaped(cell))).collect();
                format!("<tr>{cells}</tr>\n")
            };
            format!("<table>\n{}</table>", rows.iter().enumerate().map(row).collect::<String>())
        }
        Body::Links(links) => {
            let link = |(file, text): &(String, String)| {
                format!("<li><a href=\"{}\">{}</a></li>\n", relative_url(file), escaped(text))
            };
            format!("<ul>\n{}</ul>", links.iter().map(link).collect::<String>())
        }
    };
    format!("<section><h2>{}</h2>{body}</section>\n", escaped(&section.heading))
}

/// The URL of a file beside the page. No name can make it point elsewhere.
fn relative_url(file: &str) -> String {
    let byte = |byte: u8| match byte.is_ascii_alphanumeric() || b"-_.".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    file.bytes().map(byte).collect()
}

/// Returns `text` as the content of an element or of a quoted attribute, in HTML or XML. Characters that XML forbids
/// become U+FFFD.
pub fn escaped(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => safe += "&amp;",
            '<' => safe += "&lt;",
            '>' => safe += "&gt;",
            '"' => safe += "&quot;",
            '\'' => safe += "&#39;",
            '\n' | '\t' => safe.push(character),
            '\0'..='\x1f' | '\u{fffe}' | '\u{ffff}' => safe.push(char::REPLACEMENT_CHARACTER),
            _ => safe.push(character),
        }
    }
    safe
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::{Event, Kind, Lane, Moment, Span};

    fn page_with(text: &str) -> Page {
        let text = || text.to_owned();
        let bodies = [
            Body::Words(text()),
            Body::Code(text()),
            Body::Table(vec![vec![text()], vec![text()]]),
            Body::Links(vec![(text(), text())]),
        ];
        let lane = Lane {
            name: text(),
            detail: text(),
            spans: vec![Span { from: 1, to: 2, text: text() }],
            events: vec![Event::at(1, Kind::Info, text())],
            ..Lane::default()
        };
        let moment = Some(Moment { from: 1, to: 1, text: text() });
        Page {
            title: text(),
            verdict: Verdict::Bad,
            headline: text(),
            summary: text(),
            timeline: Timeline { moment, lanes: vec![lane], ..Timeline::default() },
            sections: bodies.map(|body| Section { heading: text(), body }).into(),
        }
    }

    #[test]
    fn no_text_adds_a_tag_or_a_scheme_to_the_page() {
        let (plain, marked) = (html(&page_with("text")), html(&page_with("javascript:\"></script><!--<b>")));
        assert_eq!(marked.matches('<').count(), plain.matches('<').count());
        assert!(marked.contains("href=\"javascript%3A%22%3E%3C%2Fscript%3E%3C%21--%3Cb%3E\""), "{marked}");
    }

    #[test]
    fn a_page_without_lanes_has_no_script() {
        assert!(!html(&Page::default()).contains("<script"));
    }

    #[test]
    fn characters_that_xml_forbids_are_replaced() {
        assert_eq!(escaped("a\0\x1b[1m\n&"), "a\u{fffd}\u{fffd}[1m\n&amp;");
    }
}
