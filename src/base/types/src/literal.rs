//! Reads the prefixes and names to which operators give permissions and limits.
//!
//! Nearly any text is a valid prefix. So a list, a pattern or a variable that was not expanded would be taken for a prefix
//! that no key has. Their characters are therefore refused, unless a backslash precedes them.

/// The prefix of keys that `text` stands for.
///
/// # Errors
/// The text says what is wrong, and what to write instead.
pub fn prefix(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Err("an empty prefix would cover all keys; for that, grant the user a role of your own".to_owned());
    }
    unescape(text, "prefix", false)
}

/// The name of a user or a member that `text` stands for. It may have spaces inside.
///
/// # Errors
/// As for [`prefix`].
pub fn name(text: &str) -> Result<String, String> {
    if text.is_empty() || text.trim() != text {
        return Err("a name must not be empty, or begin or end with white space".to_owned());
    }
    unescape(text, "name", true)
}

fn unescape(text: &str, what: &str, allows_spaces: bool) -> Result<String, String> {
    let (mut letters, mut literal) = (text.chars(), String::new());
    while let Some(letter) = letters.next() {
        let escaped = letters.clone().next().filter(|next| letter == '\\' && advice(*next).is_some());
        match (escaped, advice(letter)) {
            (Some(_), _) => literal.extend(letters.next()),
            (None, Some(advice)) if !(allows_spaces && letter == ' ') => {
                return Err(format!(
                    "the {what} has the character {letter:?}: {advice}, or put a backslash before it to mean the character itself"
                ));
            }
            _ => literal.push(letter),
        }
    }
    Ok(literal)
}

/// What to do about `letter`, if it is more likely a mistake than a part of a key.
fn advice(letter: char) -> Option<&'static str> {
    match letter {
        ',' | ';' | '|' | ' ' => Some("give each one separately"),
        '$' | '{' | '}' | '`' => Some("write the value of the variable"),
        '*' | '"' | '\'' | '\\' | '‘' | '’' | '“' | '”' | '\u{200b}' | '\u{feff}' => Some("remove it"),
        _ => (letter.is_whitespace() || letter.is_control()).then_some("remove it"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_patterns_and_variables_are_refused_unless_escaped() {
        for text in ["", "/a/,/b/", "/a/ /b/", "${ROOT}/b/", "$ROOT/", "{{root}}/", "/a/*", "\"/a/\"", "/a/\r", r"\a\"]
        {
            assert!(prefix(text).is_err(), "{text:?}");
        }
        for (text, meant) in [("/a/", "/a/"), ("a:b=é", "a:b=é"), (r"/\$SYS\,\ \\/", r"/$SYS, \/")] {
            assert_eq!(prefix(text).as_deref(), Ok(meant));
        }
        assert_eq!(name("Ann Lee").as_deref(), Ok("Ann Lee"));
        assert!(["", "ann ", "ann,bob", "$USER"].iter().all(|text| name(text).is_err()));
    }
}
