//! Hides passwords and tokens in command lines and in variables, before they are logged or shown.

use std::borrow::Cow;

/// Stands in the place of a password.
const HIDDEN: &str = "***";

/// The value of a flag or a variable, without a password. Only the end of `name` is checked, so a password stays hidden
/// even if the start of the name is mistyped.
pub fn shown_value(name: &str, value: &str) -> String {
    let name = name.to_ascii_lowercase().replace('_', "-");
    // A private key of age may have been given in the place of its public key.
    let is_secret = name.ends_with("password") || name.ends_with("jwt-token") || value.contains("AGE-SECRET-KEY-");
    if is_secret && !value.is_empty() {
        return HIDDEN.to_owned();
    }
    match value.split_once(':') {
        Some((user, _)) if name.ends_with("user") || name.ends_with("username") => format!("{user}:{HIDDEN}"),
        _ => {
            // A password may contain a comma, and so does a list of URLs.
            let value = without_url_password(value).unwrap_or_else(|| value.to_owned());
            let urls = value.split(',').map(|url| without_url_password(url).unwrap_or_else(|| url.to_owned()));
            without_url_passwords(&urls.collect::<Vec<_>>().join(",")).into_owned()
        }
    }
}

/// An unknown variable, as `NAME=***`. Nothing is known about its value, so it may be a secret.
pub fn shown_unknown(name: &str, value: &str) -> String {
    format!("{name}={}", if value.is_empty() { "" } else { HIDDEN })
}

/// Any text, without the passwords of the URLs in it.
pub fn without_url_passwords(text: &str) -> Cow<'_, str> {
    if !text.contains('@') {
        return Cow::Borrowed(text);
    }
    let mut parts = text.split("://");
    let mut shown = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (url, rest) = part.split_at(part.find([' ', '"', '\n']).unwrap_or(part.len()));
        let hidden = without_url_password(url).map(|url| url + rest).or_else(|| without_unescaped_password(part));
        shown.extend(["://", hidden.as_deref().unwrap_or(part)]);
    }
    Cow::Owned(shown)
}

/// Hides a password whose slash, space or quote is not escaped. `text` follows a scheme, and has no port after its colon.
fn without_unescaped_password(text: &str) -> Option<String> {
    let (user, rest) = text.split_once(':').filter(|(user, _)| !user.contains(['/', ' ', '"', '[', '@']))?;
    let port = rest.split(|letter: char| !letter.is_alphanumeric()).next()?;
    if rest.starts_with(' ') || port.parse::<u16>().is_ok() {
        return None;
    }
    Some(format!("{user}:{HIDDEN}{}", &rest[rest.split('\n').next()?.find('@')?..]))
}

/// Hides the password in `user:password@host`, with or without a scheme. `None` if `url` has no password.
fn without_url_password(url: &str) -> Option<String> {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + "://".len()));
    let at = rest.split('/').next()?.rfind('@')?;
    let (user, _) = rest[..at].split_once(':')?;
    Some(format!("{scheme}{user}:{HIDDEN}{}", &rest[at..]))
}

/// The command line without passwords.
pub fn shown_words(words: &[String]) -> Vec<String> {
    let before = std::iter::once("").chain(words.iter().map(String::as_str));
    let shown = |(before, word): (&str, &String)| {
        let flag = if before.starts_with('-') && !before.contains('=') { before } else { "" };
        let word = shown_value(flag, word);
        match word.split_once('=') {
            Some((flag, value)) if flag.starts_with('-') => format!("{flag}={}", shown_value(flag, value)),
            _ => word,
        }
    };
    before.zip(words).map(shown).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_passwords_are_hidden() {
        for (given, shown) in [
            ("--discovery-password=a=b --name n", "--discovery-password=*** --name n"),
            ("-discovery-password -a=b --name=password x", "-discovery-password *** --name=password x"),
            ("--discovery-user ann:a:b --discovery-user=ben", "--discovery-user ann:*** --discovery-user=ben"),
            ("--discovery-proxy=http://ann:a@b@host:1/x", "--discovery-proxy=http://ann:***@host:1/x"),
            ("--discovery-proxy ann:a@host", "--discovery-proxy ann:***@host"),
            ("--endpoints http://a:b@h:1,http://c:d@i:1", "--endpoints http://a:***@h:1,http://c:***@i:1"),
            ("--username ann:a --auth-jwt-token=t", "--username ann:*** --auth-jwt-token=***"),
            ("--archive-recipients AGE-SECRET-KEY-1A", "--archive-recipients ***"),
            ("--initial-cluster a=http://host:1/b@c", "--initial-cluster a=http://host:1/b@c"),
        ] {
            let words: Vec<String> = given.split(' ').map(str::to_owned).collect();
            assert_eq!(shown_words(&words).join(" "), shown);
        }
    }

    #[test]
    fn a_text_loses_only_the_passwords_of_its_urls() {
        let text = r#"Get "http://ann:a@b@host:1/x@y": no http://c:1,https://ben:c@d or http://e:2 for f@g"#;
        let shown = r#"Get "http://ann:***@host:1/x@y": no http://c:1,https://ben:***@d or http://e:2 for f@g"#;
        assert_eq!(without_url_passwords(text), shown);
        for password in ["a/b", "a b", r#"a\"b"#, "/a", "1,a", "12"] {
            let text = format!(r#"["http://ann:{password}@h:1", "http://[::1]:2/x@y"]"#);
            assert_eq!(without_url_passwords(&text), r#"["http://ann:***@h:1", "http://[::1]:2/x@y"]"#);
        }
    }
}
