//! Text for a terminal of 80 columns: sentences, and commands that can be pasted into a shell.
//!
//! Words are quoted by hand, because they are keys and may have any bytes. `shell-words` takes only UTF-8, lets control
//! characters through to the terminal, and leaves `{a,b}` and `!` for the shell to expand.

use quorate_types::escaped_key;
use textwrap::core::Word;
use textwrap::wrap_algorithms::wrap_first_fit;
use textwrap::{Options, WordSplitter};

/// The width of a terminal.
pub const COLUMNS: usize = 80;

/// Breaks lines only at spaces, and within words that are longer than a line. A hyphen may be part of a flag or a name.
pub fn wrapping<'a>(columns: usize) -> Options<'a> {
    Options::new(columns).word_splitter(WordSplitter::NoHyphenation)
}

/// Breaks a text into lines, at spaces. A long path stays whole, so that it can be copied.
pub fn wrapped(text: &str) -> String {
    textwrap::fill(text, wrapping(COLUMNS).break_words(false))
}

/// An indented command. It goes on in further lines if it is long. Each part stays in one line.
pub fn command(parts: &[String]) -> String {
    let spaced = Vec::from_iter(parts.iter().map(|part| format!("{part} ")));
    let words = Vec::from_iter(spaced.iter().map(|part| Word::from(part)));
    let lines = wrap_first_fit(&words, &["  ", "    "].map(|indent| (COLUMNS - indent.len() - " \\".len()) as f64));
    let lines = lines.iter().map(|line| Vec::from_iter(line.iter().map(|word| word.word)).join(" "));
    format!("  {}", Vec::from_iter(lines).join(" \\\n    "))
}

/// Quotes bytes as one word of a shell, if they need that. The result has no control characters.
pub fn shell_word(word: impl AsRef<[u8]>) -> String {
    shell_word_of_escaped(&escaped_key(word.as_ref()))
}

/// Quotes a word that [`escaped_key`] has written, as [`shell_word`] quotes its bytes.
pub fn shell_word_of_escaped(escaped: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "/._-=:,@+%".contains(letter);
    match escaped {
        _ if !escaped.is_empty() && escaped.chars().all(is_plain) => escaped.to_owned(),
        _ if escaped.contains(['\\', '\'']) => format!("$'{}'", escaped.replace('\'', "\\x27")),
        _ => format!("'{escaped}'"),
    }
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
        let words = [&b"/a/b"[..], b"", b"a b&$x", b"{a,b}", b"a!b", b"it's\x1b\xff"].map(shell_word);
        assert_eq!(words, ["/a/b", "''", "'a b&$x'", "'{a,b}'", "'a!b'", r"$'it\x27s\x1b\xff'"]);
        let text = command(&vec!["--flag value".to_owned(); 10]);
        assert_eq!(text.lines().map(str::len).collect::<Vec<_>>(), [68, 68]);
    }
}
