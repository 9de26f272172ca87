//! Reads the files that hold one secret each: passwords, and `--peer-secret-file`.

use std::ops::RangeInclusive;
use std::path::Path;
use std::{fs, io};

use quorate_member::PeerSecret;

/// A proof of a shorter secret would help to guess it.
const PEER_SECRET_BYTES: RangeInclusive<usize> = 16..=1024;

/// The only line of `file`. `None` if there is no such file. The error names the file, and never shows its content.
pub fn read(file: &Path, bytes: RangeInclusive<usize>) -> Result<Option<String>, String> {
    let wrong = |why: &str| Err(format!("{}: {why}", file.display()));
    let content = match fs::read(file) {
        Ok(content) => content,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return wrong(&error.to_string()),
    };
    let (text, _, is_damaged) = encoding_rs::UTF_8.decode(&content);
    let secret = text.trim_end_matches(['\r', '\n']);
    if is_damaged || secret.contains(['\r', '\n', '\0']) {
        return wrong("expected a single line of UTF-8");
    }
    if secret.trim() != secret {
        return wrong("the line begins or ends with white space; remove it");
    }
    if !bytes.contains(&secret.len()) {
        return wrong(&format!("expected {} to {} bytes", bytes.start(), bytes.end()));
    }
    Ok(Some(secret.to_owned()))
}

/// The secret in `--peer-secret-file`. `None` for an empty path.
pub fn peer_secret(path: &str) -> Result<Option<PeerSecret>, String> {
    if path.is_empty() {
        return Ok(None);
    }
    let secret =
        read(path.as_ref(), PEER_SECRET_BYTES).and_then(|secret| secret.ok_or(format!("{path}: no such file")));
    secret.map(|secret| Some(PeerSecret(secret))).map_err(|why| format!("--peer-secret-file {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_read_as_editors_save_it_or_refused() {
        let dir = tempfile::tempdir().unwrap();
        let read = |content: &str| {
            fs::write(dir.path().join("root"), content).unwrap();
            read(&dir.path().join("root"), 1..=8)
        };
        for content in ["a b", "a b\n", "a b\r\n\r\n", "\u{feff}a b\r\n"] {
            assert_eq!(read(content), Ok(Some("a b".to_owned())), "{content:?}");
        }
        for (content, why) in [
            ("\n", "1 to 8"),
            ("123456789", "1 to 8"),
            ("a \n", "white space"),
            ("a\nb", "single"),
            ("a\0b\0", "single"),
        ] {
            assert!(read(content).unwrap_err().contains(why), "{content:?}");
        }
        assert!(peer_secret(dir.path().join("missing").to_str().unwrap()).unwrap_err().contains("no such file"));
    }
}
