//! The terminal as a backend of ratatui, by ANSI's escape sequences, and the keys that the user presses.

use std::fmt::Write as _;
use std::io::{self, Read as _, Write as _};
use std::thread;

use quorate_runtime::sync::mpsc;
use ratatui_core::backend::{Backend, ClearType, WindowSize};
use ratatui_core::buffer::Cell;
use ratatui_core::layout::{Position, Size};
use ratatui_core::style::Modifier;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};

/// The terminal's second screen, with keys that arrive at once. Dropping it restores the terminal.
pub struct FullScreen {
    before: Termios,
    /// What the next flush writes.
    unsent: String,
    cursor: Position,
}

impl FullScreen {
    pub fn enter() -> io::Result<Self> {
        let before = tcgetattr(io::stdin())?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        // Lines do not wrap, in case the terminal takes a character for wider than ratatui does.
        Ok(Self { before, unsent: "\x1b[?1049h\x1b[?7l\x1b[2J".to_owned(), cursor: Position::ORIGIN })
    }

    fn queue(&mut self, sequence: &str) -> io::Result<()> {
        self.unsent += sequence;
        Ok(())
    }
}

impl Drop for FullScreen {
    fn drop(&mut self) {
        // These fail only if the terminal is gone.
        let _ = self.queue("\x1b[?25h\x1b[?7h\x1b[?1049l").and_then(|()| self.flush());
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.before);
    }
}

impl Backend for FullScreen {
    type Error = io::Error;

    fn draw<'a, I: Iterator<Item = (u16, u16, &'a Cell)>>(&mut self, cells: I) -> io::Result<()> {
        let (mut modifier, mut next) = (Modifier::empty(), None);
        for (x, y, cell) in cells {
            if next.replace((x + 1, y)) != Some((x, y)) {
                self.set_cursor_position((x, y))?;
            }
            if cell.modifier != modifier {
                modifier = cell.modifier;
                let codes = [(Modifier::BOLD, ";1"), (Modifier::DIM, ";2"), (Modifier::REVERSED, ";7")];
                let codes: String =
                    codes.iter().filter(|(it, _)| modifier.contains(*it)).map(|(_, code)| *code).collect();
                let _ = write!(self.unsent, "\x1b[0{codes}m");
            }
            self.unsent += cell.symbol();
        }
        self.queue(if modifier.is_empty() { "" } else { "\x1b[0m" })
    }

    fn hide_cursor(&mut self) -> io::Result<()> {
        self.queue("\x1b[?25l")
    }

    fn show_cursor(&mut self) -> io::Result<()> {
        self.queue("\x1b[?25h")
    }

    fn get_cursor_position(&mut self) -> io::Result<Position> {
        Ok(self.cursor)
    }

    fn set_cursor_position<P: Into<Position>>(&mut self, position: P) -> io::Result<()> {
        self.cursor = position.into();
        self.queue(&format!("\x1b[{};{}H", self.cursor.y + 1, self.cursor.x + 1))
    }

    fn clear(&mut self) -> io::Result<()> {
        self.clear_region(ClearType::All)
    }

    fn clear_region(&mut self, region: ClearType) -> io::Result<()> {
        self.queue(match region {
            ClearType::All => "\x1b[2J",
            ClearType::AfterCursor => "\x1b[J",
            ClearType::BeforeCursor => "\x1b[1J",
            ClearType::CurrentLine => "\x1b[2K",
            ClearType::UntilNewLine => "\x1b[K",
        })
    }

    fn size(&self) -> io::Result<Size> {
        let size = tcgetwinsize(io::stdout())?;
        // A serial line, or the terminal of a new container, has no size.
        Ok(if size.ws_col == 0 || size.ws_row == 0 { Size::new(80, 24) } else { Size::new(size.ws_col, size.ws_row) })
    }

    fn window_size(&mut self) -> io::Result<WindowSize> {
        Ok(WindowSize { columns_rows: self.size()?, pixels: Size::ZERO })
    }

    fn flush(&mut self) -> io::Result<()> {
        let mut out = io::stdout().lock();
        out.write_all(std::mem::take(&mut self.unsent).as_bytes())?;
        out.flush()
    }
}

/// A key that was pressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    Letter(u8),
    Up,
    Down,
    Left,
    Right,
    Enter,
    /// Escape or Backspace.
    Back,
    /// Ctrl-C or Ctrl-D.
    Interrupt,
}

/// Reads keys on a thread of its own. The channel closes at the end of standard input.
pub fn keys() -> io::Result<mpsc::Receiver<Key>> {
    let (sender, receiver) = mpsc::channel(64);
    thread::Builder::new().name("keys".into()).spawn(move || {
        let mut bytes = [0; 256];
        while let Ok(length @ 1..) = io::stdin().read(&mut bytes) {
            if decoded(&bytes[..length]).into_iter().any(|key| sender.blocking_send(key).is_err()) {
                return;
            }
        }
    })?;
    Ok(receiver)
}

/// The keys in one read. A terminal sends the whole sequence of a key at once.
pub fn decoded(mut bytes: &[u8]) -> Vec<Key> {
    let mut keys = Vec::new();
    loop {
        let key;
        (key, bytes) = match bytes {
            [] => return keys,
            [0x1b, b'[' | b'O', rest @ ..] => {
                let Some(end) = rest.iter().position(|byte| *byte >= b'@') else { return keys };
                let arrows = [(b'A', Key::Up), (b'B', Key::Down), (b'C', Key::Right), (b'D', Key::Left)];
                (arrows.iter().find(|(letter, _)| *letter == rest[end]).map(|(_, key)| *key), &rest[end + 1..])
            }
            [0x1b | 0x08 | 0x7f, rest @ ..] => (Some(Key::Back), rest),
            [b'\r' | b'\n', rest @ ..] => (Some(Key::Enter), rest),
            [0x03 | 0x04, rest @ ..] => (Some(Key::Interrupt), rest),
            [letter, rest @ ..] => (Some(Key::Letter(*letter)), rest),
        };
        keys.extend(key);
    }
}
