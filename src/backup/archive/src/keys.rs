//! The keys with which requests to S3 are signed, from variables or from a file.
//!
//! The file is read by hand, because it may be INI or a shell's assignments, and no library takes both.

use std::collections::BTreeMap;
use std::fmt;

/// The keys with which requests are signed.
#[derive(Clone, PartialEq, Eq)]
pub struct Keys {
    pub(crate) id: String,
    pub(crate) secret: String,
    pub(crate) token: Option<String>,
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl Keys {
    pub(crate) fn of(value: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let value = |name| value(name).filter(|value| !value.is_empty());
        let token = value("AWS_SESSION_TOKEN");
        Some(Self { id: value("AWS_ACCESS_KEY_ID")?, secret: value("AWS_SECRET_ACCESS_KEY")?, token })
    }

    /// Reads the keys of one profile from AWS's file of credentials, or from a shell's assignments. If `wanted` is empty,
    /// the profile is `default` or the only one. A file without profiles has the keys of any.
    pub fn of_file(file: &[u8], wanted: &str) -> Result<Self, String> {
        let (text, ..) = encoding_rs::UTF_8.decode(file);
        let (mut profiles, mut profile) = (BTreeMap::<&str, BTreeMap<String, &str>>::new(), "");
        for line in text.lines().map(str::trim) {
            if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
                profile = name.trim().trim_start_matches("profile ").trim();
            } else if !line.starts_with(['#', ';']) {
                for (name, value) in assignments(line) {
                    profiles.entry(profile).or_default().insert(name.trim().to_ascii_uppercase(), value);
                }
            }
        }
        let has_no_profiles = profiles.keys().all(|name| name.is_empty());
        let chosen = match wanted {
            "" if profiles.len() == 1 => profiles.values().next(),
            "" => profiles.get("default").or(profiles.get("")),
            _ => profiles.get(if has_no_profiles { "" } else { wanted }),
        };
        if chosen.is_none() && !has_no_profiles {
            let (wanted, all) = (if wanted.is_empty() { "default" } else { wanted }, profiles.keys());
            return Err(format!("it has no profile {wanted:?}, but {all:?}: choose one with the option profile=NAME"));
        }
        Self::of(|name| Some((*chosen?.get(name)?).to_owned()))
            .ok_or_else(|| "it needs the lines `aws_access_key_id = …` and `aws_secret_access_key = …`".to_owned())
    }
}

/// The names and values of a line. Only a line for a shell can have several.
fn assignments(line: &str) -> Vec<(&str, &str)> {
    let code = line.split(" #").next().unwrap_or_default().trim_end();
    let begins_name = |at: &usize| *at == 0 || code[..*at].ends_with([' ', '\t', ';']);
    let starts: Vec<_> = code.match_indices("AWS_").map(|(at, _)| at).filter(begins_name).collect();
    let is_shell =
        line.starts_with("export") || (starts.first() == Some(&0) && (starts.len() > 1 || code.ends_with(';')));
    let assignment = |at: usize| {
        let (name, value) = line[at..].split_once('=')?;
        Some((name.trim_start_matches("export "), unquoted(value, is_shell)))
    };
    if is_shell && !starts.is_empty() {
        return starts.into_iter().filter_map(assignment).collect();
    }
    assignment(0).into_iter().collect()
}

/// A value without its quotes, and without what follows it: a comment, or in a shell the next word.
fn unquoted(value: &str, is_shell: bool) -> &str {
    let value = value.trim();
    let quoted = ['"', '\''].into_iter().find_map(|quote| Some(value.strip_prefix(quote)?.split_once(quote)?.0));
    let comment = [" #", "\t#", " ;", "\t;"].into_iter().filter_map(|start| value.find(start)).min();
    let end = if is_shell { value.find([' ', '\t', ';']) } else { comment };
    quoted.unwrap_or_else(|| value[..end.unwrap_or(value.len())].trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_gives_the_keys_of_one_profile_in_any_usual_spelling() {
        let keys = |text: &str, profile| {
            Keys::of_file(text.as_bytes(), profile).map(|keys| (keys.id, keys.secret, keys.token))
        };
        let expected = Ok(("a".to_owned(), "b#=".to_owned(), None));
        let (own, other) = (
            "aws_access_key_id = a\naws_secret_access_key = b#=\n",
            "[other]\naws_access_key_id = x\naws_secret_access_key = y\naws_session_token = z\n",
        );
        for (text, profile) in [
            ("AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b#=\n", "any"),
            ("export AWS_ACCESS_KEY_ID='a'\r\nexport AWS_SECRET_ACCESS_KEY=\"b#=\" # new\r\n", ""),
            (
                "\u{feff}# [default]\n;aws_session_token=old\naws_access_key_id = a ; c\naws_secret_access_key = b#= # c",
                "",
            ),
            ("AWS_ACCESS_KEY_ID=a;\nAWS_SECRET_ACCESS_KEY=b#=; # AWS_SESSION_TOKEN=old\n", ""),
            ("export AWS_ACCESS_KEY_ID=a OTHER=x AWS_SECRET_ACCESS_KEY='b#='", ""),
            ("AWS_ACCESS_KEY_ID=a;AWS_SECRET_ACCESS_KEY=b#=; export AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY", ""),
            (&format!("[backup]\n{own}"), ""),
            (&format!("{other}[default]\n{own}{other}"), ""),
            (&format!("{other}[profile backup]\n{own}"), "backup"),
        ] {
            assert_eq!(keys(text, profile), expected, "{text}");
        }
        assert!(keys(&format!("{other}[backup]\n{own}"), "").unwrap_err().contains("[\"backup\", \"other\"]"));
        assert!(keys(other, "backup").unwrap_err().contains("no profile \"backup\""));
        assert!(keys("", "").unwrap_err().contains("it needs the lines"));
    }
}
