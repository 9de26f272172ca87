//! One HTML page that shows what happened to a cluster. It needs no network and no other file.
//!
//! Fill a [`Page`] and call [`html()`]. The words of the page are plain HTML, so they can be read without scripts. The
//! timeline is drawn by the scripts in `page/`, from JSON in the page.

mod data;
mod html;
mod perfetto;

pub use data::{Band, Body, Clock, Event, Kind, Lane, Micros, Moment, Page, Role, Section, Span, Timeline, Verdict};
pub use html::{escaped, html};
pub use perfetto::perfetto;
