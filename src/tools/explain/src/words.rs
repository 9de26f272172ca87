//! Small helpers for text that people read.

use crate::event::{Micros, SECOND};

/// The first `letters_max` letters of `text`. Those that could steer a terminal, or turn the text around, are escaped.
pub fn harmless(text: &str, letters_max: usize) -> String {
    if text.len() <= letters_max && text.bytes().all(|byte| (b' '..=b'~').contains(&byte)) {
        return text.to_owned();
    }
    let turns =
        |it| matches!(it, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let mut clean = String::new();
    for letter in text.chars().take(letters_max) {
        match letter {
            '\t' => clean.push(' '),
            _ if letter.is_control() || turns(letter) => clean.extend(letter.escape_default()),
            _ => clean.push(letter),
        }
    }
    clean
}

/// The first words of a message, without its numbers, ids and addresses, and without the request that it quotes.
pub fn shape(text: &str) -> String {
    let text = text.split("key:").next().unwrap_or_default();
    let words = text.split([' ', '=']).filter(|word| !word.contains(|letter: char| letter.is_ascii_digit()));
    words.take(16).collect::<Vec<_>>().join(" ")
}

/// A duration, as exactly as a reader needs it.
pub fn span(duration: Micros) -> String {
    let seconds = (duration.abs() + SECOND / 2) / SECOND;
    let pair = |large: i64, unit: &str, small: i64, small_unit: &str| match small {
        0 => format!("{large} {unit}"),
        _ => format!("{large} {unit} {small} {small_unit}"),
    };
    match duration.abs() {
        ..SECOND => format!("{} ms", duration.abs() / 1000),
        SECOND..9_950_000 => format!("{:.1} s", duration.abs() as f64 / 1e6),
        _ if seconds < 120 => format!("{seconds} s"),
        _ if seconds < 3570 => pair(seconds / 60, "min", seconds % 60, "s"),
        _ if seconds < 2 * 86_400 => pair((seconds + 30) / 3600, "h", (seconds + 30) % 3600 / 60, "min"),
        _ => pair(seconds / 86_400, "days", seconds % 86_400 / 3600, "h"),
    }
}

/// `1 line` or `2 lines`.
pub fn count(number: impl TryInto<u64>, noun: &str) -> String {
    let number = number.try_into().unwrap_or(u64::MAX);
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// `a`, `a and b`, or `a, b and c`.
pub fn list(words: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let words: Vec<String> = words.into_iter().map(|word| word.as_ref().to_owned()).collect();
    match &words[..] {
        [] => String::new(),
        [only] => only.clone(),
        [most @ .., last] if most.len() < 6 => format!("{} and {last}", most.join(", ")),
        _ => format!("{} and {} more", words[..5].join(", "), words.len() - 5),
    }
}
