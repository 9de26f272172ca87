//! Errors of the operating system, worded as in Go.

use std::io;

/// The text of an error without its number, beginning with a lower-case letter.
pub fn io_error_text(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or(&text);
    let mut letters = text.chars();
    letters.next().map(|first| first.to_lowercase().chain(letters).collect()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_worded_as_in_go() {
        let taken = io::Error::from_raw_os_error(98);
        assert_eq!(io_error_text(&taken), "address already in use");
    }
}
