//! Text for a terminal of 80 columns: sentences, and commands that can be pasted into a shell.

use std::fmt::Write as _;

/// The width of a terminal.
pub const COLUMNS: usize = 80;

/// Breaks a text into lines, at spaces.
pub fn wrapped(text: &str) -> String {
    lines(text.split(' '), "", "\n", "", COLUMNS)
}

/// An indented command. It goes on in further lines if it is long. Each part stays in one line.
pub fn command(parts: &[String]) -> String {
    lines(parts.iter().map(String::as_str), "  ", " \\\n", "    ", COLUMNS - " \\".len())
}

fn lines<'a>(words: impl Iterator<Item = &'a str>, start: &str, end: &str, indent: &str, columns: usize) -> String {
    let (mut text, mut used) = (start.to_owned(), None);
    for word in words {
        let width = word.chars().count();
        used = Some(match used {
            None => start.len() + width,
            Some(used) if used + 1 + width <= columns => {
                text.push(' ');
                used + 1 + width
            }
            Some(_) => {
                text.extend([end, indent]);
                indent.len() + width
            }
        });
        text.push_str(word);
    }
    text
}

/// Quotes bytes as one word of a shell. The result has only printable ASCII.
pub fn shell_word(word: impl AsRef<[u8]>) -> String {
    let word = word.as_ref();
    if !word.is_empty() && word.iter().all(|byte| byte.is_ascii_alphanumeric() || b"/._-:=,@+%".contains(byte)) {
        return String::from_utf8_lossy(word).into_owned();
    }
    if word.iter().all(|byte| (b' '..=b'~').contains(byte) && *byte != b'\'') {
        return format!("'{}'", String::from_utf8_lossy(word));
    }
    let mut text = "$'".to_owned();
    for byte in word {
        let _ = match byte {
            b' '..=b'~' if !b"'\\".contains(byte) => write!(text, "{}", char::from(*byte)),
            _ => write!(text, "\\x{byte:02x}"),
        };
    }
    text + "'"
}

/// A number with its noun, such as `1 key` or `2 keys`.
pub fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_and_long_commands_are_broken() {
        let words = [&b"/a/b"[..], b"", b"a b&$x", b"it's\x1b\xff"].map(shell_word);
        assert_eq!(words, ["/a/b", "''", "'a b&$x'", r"$'it\x27s\x1b\xff'"]);
        let text = command(&vec!["--flag value".to_owned(); 10]);
        assert_eq!(text.lines().map(str::len).collect::<Vec<_>>(), [68, 68]);
    }
}
