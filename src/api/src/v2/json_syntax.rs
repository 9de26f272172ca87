//! Checks the syntax of JSON, with the texts of Go's errors.
//!
//! `members` checks request bodies with it, because etcd shows these texts to the client.

use quorate_types::Quoted;

/// Checks that `text` is one value of JSON.
///
/// # Errors
/// Go's text for the first mistake.
pub fn check(text: &[u8]) -> Result<(), String> {
    let mut scanner = Scanner { text, at: 0 };
    // The brackets that are open.
    let mut open = Vec::new();
    'value: loop {
        match scanner.next_visible()? {
            b'{' => match scanner.next_visible()? {
                b'}' => {}
                first => {
                    scanner.key(first)?;
                    open.push(b'{');
                    continue 'value;
                }
            },
            b'[' if scanner.peek_visible() == Some(b']') => scanner.at += 1,
            b'[' => {
                open.push(b'[');
                continue 'value;
            }
            b'"' => scanner.string()?,
            b't' => scanner.word("true")?,
            b'f' => scanner.word("false")?,
            b'n' => scanner.word("null")?,
            first @ (b'-' | b'0'..=b'9') => scanner.number(first)?,
            other => return Err(invalid(other, "looking for beginning of value")),
        }
        // A value has ended. The arrays and objects that contain it may end here, too.
        while let Some(bracket) = open.last() {
            match (scanner.next_visible()?, bracket) {
                (b',', b'{') => {
                    let first = scanner.next_visible()?;
                    scanner.key(first)?;
                    continue 'value;
                }
                (b',', _) => continue 'value,
                (b'}', b'{') | (b']', b'[') => open.truncate(open.len() - 1),
                (other, b'{') => return Err(invalid(other, "after object key:value pair")),
                (other, _) => return Err(invalid(other, "after array element")),
            }
        }
        return match scanner.peek_visible() {
            Some(other) => Err(invalid(other, "after top-level value")),
            None => Ok(()),
        };
    }
}

struct Scanner<'a> {
    text: &'a [u8],
    at: usize,
}

impl Scanner<'_> {
    fn next(&mut self) -> Result<u8, String> {
        let byte = self.text.get(self.at).copied().ok_or("unexpected end of JSON input")?;
        self.at += 1;
        Ok(byte)
    }

    /// The next byte of a word, a number or an escape. At the end of the text this is a space, as in Go.
    fn next_inside(&mut self) -> u8 {
        self.next().unwrap_or(b' ')
    }

    /// Skips white space, and returns the next byte without consuming it.
    fn peek_visible(&mut self) -> Option<u8> {
        let spaces = self.text[self.at..].iter().take_while(|byte| b" \t\r\n".contains(byte)).count();
        self.at += spaces;
        self.text.get(self.at).copied()
    }

    fn next_visible(&mut self) -> Result<u8, String> {
        self.peek_visible();
        self.next()
    }

    /// Reads the key of an object, which begins with `first`, and the colon.
    fn key(&mut self, first: u8) -> Result<(), String> {
        if first != b'"' {
            return Err(invalid(first, "looking for beginning of object key string"));
        }
        self.string()?;
        match self.next_visible()? {
            b':' => Ok(()),
            other => Err(invalid(other, "after object key")),
        }
    }

    /// Reads the rest of a string.
    fn string(&mut self) -> Result<(), String> {
        loop {
            match self.next()? {
                b'"' => return Ok(()),
                b'\\' => match self.next_inside() {
                    b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"' => {}
                    b'u' => {
                        for _ in 0..4 {
                            let digit = self.next_inside();
                            if !digit.is_ascii_hexdigit() {
                                return Err(invalid(digit, "in \\u hexadecimal character escape"));
                            }
                        }
                    }
                    other => return Err(invalid(other, "in string escape code")),
                },
                control @ 0..b' ' => return Err(invalid(control, "in string literal")),
                _ => {}
            }
        }
    }

    /// Reads the rest of `word`.
    fn word(&mut self, word: &str) -> Result<(), String> {
        for expected in word.bytes().skip(1) {
            let byte = self.next_inside();
            if byte != expected {
                let place = format!("in literal {word} (expecting '{}')", char::from(expected));
                return Err(invalid(byte, &place));
            }
        }
        Ok(())
    }

    /// Reads the rest of a number.
    fn number(&mut self, first: u8) -> Result<(), String> {
        let first = if first == b'-' { self.digit("in numeric literal")? } else { first };
        if first != b'0' {
            self.digits();
        }
        if self.text.get(self.at) == Some(&b'.') {
            self.at += 1;
            self.digit("after decimal point in numeric literal")?;
            self.digits();
        }
        if matches!(self.text.get(self.at), Some(b'e' | b'E')) {
            self.at += 1;
            self.at += usize::from(matches!(self.text.get(self.at), Some(b'+' | b'-')));
            self.digit("in exponent of numeric literal")?;
            self.digits();
        }
        Ok(())
    }

    fn digit(&mut self, place: &str) -> Result<u8, String> {
        let byte = self.next_inside();
        if byte.is_ascii_digit() { Ok(byte) } else { Err(invalid(byte, place)) }
    }

    fn digits(&mut self) {
        self.at += self.text[self.at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    }
}

fn invalid(byte: u8, place: &str) -> String {
    let shown = match byte {
        b'\'' => "\\'".to_owned(),
        b'"' => "\"".to_owned(),
        // Go shows a byte as the character with this number.
        other => Quoted(&char::from(other).to_string()).to_string().trim_matches('"').to_owned(),
    };
    format!("invalid character '{shown}' {place}")
}

#[cfg(test)]
mod tests {
    use super::check;

    #[test]
    fn valid_json_is_accepted() {
        for text in [
            "{}",
            " [ ] ",
            "[1,-0.5e+7,0]",
            r#"{"a":{"b":[true,false,null]},"c":"\u00e4\n"}"#,
            "\t7\r\n",
            "\"ä\"",
            "[[],{}]",
        ] {
            assert_eq!(check(text.as_bytes()), Ok(()), "{text}");
        }
        let deep = "[".repeat(100_000) + &"]".repeat(100_000);
        assert_eq!(check(deep.as_bytes()), Ok(()));
    }

    #[test]
    fn mistakes_have_gos_texts() {
        for (text, error) in [
            ("", "unexpected end of JSON input"),
            ("{\"a\":", "unexpected end of JSON input"),
            ("\"a", "unexpected end of JSON input"),
            ("nul", "invalid character ' ' in literal null (expecting 'l')"),
            ("-", "invalid character ' ' in numeric literal"),
            ("x", "invalid character 'x' looking for beginning of value"),
            ("[1,]", "invalid character ']' looking for beginning of value"),
            ("{a", "invalid character 'a' looking for beginning of object key string"),
            ("{\"a\":1,}", "invalid character '}' looking for beginning of object key string"),
            ("{\"a\" 1", "invalid character '1' after object key"),
            ("{\"a\":1]", "invalid character ']' after object key:value pair"),
            ("[1 2", "invalid character '2' after array element"),
            ("01", "invalid character '1' after top-level value"),
            ("{} '", "invalid character '\\'' after top-level value"),
            ("\"\n", "invalid character '\\n' in string literal"),
            ("\"\\x", "invalid character 'x' in string escape code"),
            ("\"\\u12g", "invalid character 'g' in \\u hexadecimal character escape"),
            ("-a", "invalid character 'a' in numeric literal"),
            ("1.\"", "invalid character '\"' after decimal point in numeric literal"),
            ("1e+ ", "invalid character ' ' in exponent of numeric literal"),
            ("trie", "invalid character 'i' in literal true (expecting 'u')"),
            ("ä", "invalid character 'Ã' looking for beginning of value"),
        ] {
            assert_eq!(check(text.as_bytes()), Err(error.to_owned()), "{text}");
        }
    }
}
