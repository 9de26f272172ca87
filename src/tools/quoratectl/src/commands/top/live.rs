//! The screen of `top`: one table that is replaced after each interval, and the keys that choose it.

use std::pin::pin;
use std::time::Duration;

use quorate_runtime::{Rt, select};
use ratatui_core::layout::{Constraint, Layout};
use ratatui_core::style::Stylize as _;
use ratatui_core::terminal::{Frame, Terminal};
use ratatui_core::text::{Line, Span, Text};

use super::lines;
use super::members::{Members, Question};
use super::summary::{Entry, Order, Summary, View};
use super::terminal::{self, FullScreen, Key};
use crate::failure::Failure;
use crate::screen::say;
use crate::signals::Interrupt;

/// How soon the screen follows a change of the window's size.
const RESIZE_CHECK: Duration = Duration::from_millis(200);

const KEYS: &str = "tab table  s sort  ↑↓ choose  enter look inside  esc back  p pause  q quit";

struct Screen<'a> {
    program: &'a str,
    question: Question,
    /// The prefixes to which Escape returns.
    outer: Vec<Vec<u8>>,
    /// `None` until the members have counted for `question`.
    summary: Option<Summary>,
    view: View,
    order: Order,
    /// The name of the chosen row, which stays chosen when rows change places. `None` for the first row.
    chosen: Option<String>,
    is_paused: bool,
}

/// What a key asks of the loop.
enum Step {
    Stay,
    /// The question has changed.
    AskAgain,
    Quit,
}

/// Shows the screen until the user quits. Then prints what to type next.
pub async fn run(
    rt: &Rt,
    program: &str,
    mut members: Members<'_>,
    question: Question,
    order: Order,
) -> Result<(), Failure> {
    // A refusal belongs on the normal screen, where it stays.
    let probe = Question { interval: Duration::from_millis(1), ..question.clone() };
    Summary::of(probe.clone(), members.ask(&probe).await).require_a_response()?;
    let failed = |error: std::io::Error| Failure::error(format!("cannot use the terminal: {error}; try --once"));
    let interrupt = Interrupt::catch().map_err(failed)?;
    let mut terminal = Terminal::new(FullScreen::enter().map_err(failed)?).map_err(failed)?;
    let mut keys = terminal::keys().map_err(failed)?;
    let (outer, view) = (Vec::new(), View::Prefix);
    let mut screen = Screen { program, question, outer, summary: None, view, order, chosen: None, is_paused: false };
    'asking: loop {
        let question = screen.question.clone();
        let mut response = pin!(async {
            // Members that refuse at once must not be asked without a pause.
            let (counts, ()) = quorate_runtime::join!(members.ask(&question), rt.sleep(question.interval));
            Summary::of(question.clone(), counts)
        });
        loop {
            terminal.draw(|frame| screen.draw(frame)).map_err(failed)?;
            select! {
                biased;
                () = interrupt.came() => break 'asking,
                key = keys.recv() => match key.map_or(Step::Quit, |key| screen.press(key)) {
                    Step::Stay => {}
                    Step::AskAgain => break,
                    Step::Quit => break 'asking,
                },
                summary = &mut response, if !screen.is_paused => {
                    screen.summary = Some(summary);
                    break;
                }
                () = rt.sleep(RESIZE_CHECK) => {}
            }
        }
    }
    drop(terminal);
    if let Some(summary) = &screen.summary {
        say!("{}", lines::conclusion(summary, program, screen.busiest()).join("\n"));
    }
    Ok(())
}

impl Screen<'_> {
    fn press(&mut self, key: Key) -> Step {
        let views = self.summary.as_ref().map_or(&View::ALL[..3], Summary::views);
        let mut turn = |by: usize| (self.view, self.chosen) = (views[(self.view as usize + by) % views.len()], None);
        match key {
            Key::Letter(b'q') | Key::Interrupt => return Step::Quit,
            Key::Letter(b'\t') | Key::Right => turn(1),
            Key::Left => turn(views.len() - 1),
            Key::Letter(b's') => (self.order, self.chosen) = (self.order.next(), None),
            Key::Letter(b'p' | b' ') => {
                self.is_paused = !self.is_paused;
                // The counts from the start of the pause are outdated.
                return if self.is_paused { Step::Stay } else { Step::AskAgain };
            }
            Key::Up | Key::Letter(b'k') => self.choose(-1),
            Key::Down | Key::Letter(b'j') => self.choose(1),
            Key::Enter => {
                let inner = self.busiest().and_then(|entry| entry.usage.keys.clone());
                if let Some(inner) = inner.filter(|inner| *inner != self.question.prefix) {
                    self.outer.push(self.question.prefix.clone());
                    return self.look_at(inner);
                }
            }
            Key::Back if !self.question.prefix.is_empty() => {
                let outer = self.outer.pop().unwrap_or_default();
                return self.look_at(outer);
            }
            Key::Back | Key::Letter(_) => {}
        }
        Step::Stay
    }

    fn look_at(&mut self, prefix: Vec<u8>) -> Step {
        self.question.prefix = prefix;
        (self.summary, self.view, self.chosen, self.is_paused) = (None, View::Prefix, None, false);
        Step::AskAgain
    }

    fn choose(&mut self, by: isize) {
        let Some(summary) = &self.summary else { return };
        let table = summary.table(self.view, self.order);
        let at = self.position(table.iter().map(|group| group.name)).saturating_add_signed(by);
        self.chosen = table.get(at).or(table.last()).filter(|_| at > 0).map(|group| group.name.to_owned());
    }

    /// The position of the chosen row among `names`.
    fn position<'a>(&self, mut names: impl Iterator<Item = &'a str>) -> usize {
        names.position(|name| Some(name) == self.chosen.as_deref()).unwrap_or(0)
    }

    /// The busiest entry of the chosen row.
    fn busiest(&self) -> Option<&Entry> {
        let table = self.summary.as_ref()?.table(self.view, self.order);
        table.get(self.position(table.iter().map(|group| group.name))).map(|group| group.busiest)
    }

    fn draw(&self, frame: &mut Frame<'_>) {
        let (area, width) = (frame.area(), usize::from(frame.area().width));
        let Some(summary) = &self.summary else {
            return frame.render_widget(Line::raw("The members are counting. q quits."), area);
        };
        let table = summary.table(self.view, self.order);
        let at = self.position(table.iter().map(|group| group.name));
        let busiest = table.get(at).map(|group| group.busiest);

        let mut head: Text<'_> = lines::heading(summary, self.order, width).into_iter().collect();
        let tab = |view: &View| {
            let name = Span::raw(format!(" {} ", view.name()));
            if *view == self.view { name.reversed() } else { name }
        };
        let paused = self.is_paused.then(|| Span::raw("  PAUSED").bold());
        head.push_line(summary.views().iter().map(tab).chain(paused).collect::<Line<'_>>());
        head.push_line(Line::raw(lines::titles(self.view, width)).bold());

        let mut foot: Text<'_> = lines::wrapped(&lines::sentence(busiest), width).into_iter().collect();
        foot.extend(
            lines::next(summary, self.program, busiest).into_iter().map(|(_, command)| format!("Next: {command}")),
        );
        foot.push_line(Line::raw(KEYS).dim());

        let height = |text: &Text<'_>| Constraint::Length(u16::try_from(text.height()).unwrap_or(u16::MAX));
        let [top, middle, bottom] = Layout::vertical([height(&head), Constraint::Min(1), height(&foot)]).areas(area);
        let rows = usize::from(middle.height);
        let shown = table.iter().enumerate().skip((at + 1).saturating_sub(rows)).take(rows);
        let body = shown.map(|(position, group)| {
            let line = Line::raw(lines::row(group, width));
            if position == at { line.reversed() } else { line }
        });
        frame.render_widget(head, top);
        frame.render_widget(body.collect::<Text<'_>>(), middle);
        frame.render_widget(foot, bottom);
    }
}
