//! Keys and streams of the crate `age`.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read, Write};
use std::sync::Arc;

use age::armor::ArmoredReader;
pub use age::stream::StreamWriter as Encrypting;
use age::{DecryptError, Decryptor, Encryptor, IdentityFile};
use quorate_runtime::{Rt, disk};
use quorate_types::{Quoted, io_error_text};

/// One or more public keys. Each of their private keys opens what is encrypted to them.
#[derive(Clone)]
pub struct Recipients(BTreeMap<String, Arc<dyn age::Recipient + Send + Sync>>);

impl Recipients {
    /// Reads a list with commas. Each item is a public key, or a file with one in each line.
    ///
    /// # Errors
    /// The text says what is wrong. It never repeats a private key.
    pub fn read(rt: &Rt, list: &str) -> Result<Self, String> {
        const WANTED: &str = "`age-keygen -y FILE` prints the public key of an identity";
        let mut recipients = Self(BTreeMap::new());
        for item in list.split(',').map(str::trim) {
            if item.is_empty() {
                return Err(format!("a public key is empty: {WANTED}"));
            }
            if has_private_key(item) {
                return Err(format!("this is a private key: {WANTED}"));
            }
            if recipients.add(item) {
                continue;
            }
            let content = read_keys(rt, item).map_err(|error| {
                let why = io_error_text(&error);
                format!("{} is no public key of age (age1…), and no file can be read there: {why}", Quoted(item))
            })?;
            let mut has_key = false;
            for (line, number) in content.lines().zip(1..) {
                if !line.is_empty() && !line.starts_with('#') {
                    has_key = recipients.add(line);
                    if !has_key {
                        return Err(format!("line {number} of {} is no public key of age: {WANTED}", Quoted(item)));
                    }
                }
            }
            if !has_key {
                return Err(format!("{} has no public key: {WANTED}", Quoted(item)));
            }
        }
        recipients.encrypt(io::sink()).map_err(|error| error.to_string())?;
        Ok(recipients)
    }

    #[expect(deprecated, reason = "`age-keygen` makes X25519 keys by default")]
    fn add(&mut self, text: &str) -> bool {
        let key: Arc<dyn age::Recipient + Send + Sync> = match text.parse::<age::x25519::Recipient>() {
            Ok(key) => Arc::new(key),
            Err(_) => match text.parse::<age::pq::Recipient>() {
                Ok(key) => Arc::new(key),
                Err(_) => return false,
            },
        };
        self.0.insert(text.to_owned(), key);
        true
    }

    /// Encrypts what is written to the result. The output is complete only after [`Encrypting::finish`].
    pub fn encrypt<W: Write>(&self, output: W) -> io::Result<Encrypting<W>> {
        let keys = self.0.values().map(|key| &**key as &dyn age::Recipient);
        let mixed = |_| io::Error::other("post-quantum keys (age1pq1…) cannot be combined with other keys");
        Encryptor::with_recipients(keys).map_err(mixed)?.wrap_output(output)
    }

    pub(crate) fn encrypt_all(&self, content: &[bytes::Bytes]) -> io::Result<Vec<u8>> {
        let mut file = self.encrypt(Vec::new())?;
        content.iter().try_for_each(|part| file.write_all(part))?;
        file.finish()
    }
}

/// The keys in order, with commas between them.
impl fmt::Display for Recipients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.keys().map(String::as_str).collect::<Vec<_>>().join(","))
    }
}

impl fmt::Debug for Recipients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Reads a file or a pipe, without the white space around its lines. As in `age`, `-` is the standard input.
fn read_keys(rt: &Rt, file: &str) -> io::Result<String> {
    let content = disk::read_file(&**rt, if file == "-" { "/dev/stdin" } else { file }.as_ref())?;
    Ok(encoding_rs::UTF_8.decode(&content).0.lines().map(str::trim).collect::<Vec<_>>().join("\n"))
}

fn has_private_key(text: &str) -> bool {
    text.to_ascii_uppercase().contains("AGE-SECRET-KEY-")
}

/// Private keys. The default has none.
#[derive(Clone, Default)]
pub struct Identities(Vec<Arc<dyn age::Identity + Send + Sync>>);

impl Identities {
    /// Reads files as `age-keygen` writes them. `files` is a list with commas, and may be empty.
    ///
    /// # Errors
    /// The text says what is wrong. It never repeats a private key.
    pub fn read(rt: &Rt, files: &str) -> Result<Self, String> {
        if has_private_key(files) {
            return Err("--identity needs the name of a file: other users can see a key in a command line".to_owned());
        }
        let mut all = Vec::new();
        for file in files.split(',').filter(|file| !file.is_empty()) {
            let failed = |why: &str| format!("cannot read the identity {}: {why}", Quoted(file));
            let content = read_keys(rt, file).map_err(|error| failed(&io_error_text(&error)))?;
            let keys = IdentityFile::from_buffer(content.as_bytes()).ok().and_then(|keys| keys.into_identities().ok());
            let wanted =
                "it must have private keys (AGE-SECRET-KEY-…) as `age-keygen` writes them, without a passphrase";
            all.extend(keys.filter(|keys| !keys.is_empty()).ok_or_else(|| failed(wanted))?.into_iter().map(Arc::from));
        }
        Ok(Self(all))
    }

    /// Decrypts `input`, binary or armored. A read of the result fails where the input is cut off or changed.
    ///
    /// # Errors
    /// The rest of a sentence that begins with the input's name.
    pub fn decrypt<R: Read>(&self, input: R) -> Result<impl Read + use<R>, String> {
        let keys = self.0.iter().map(|key| &**key as &dyn age::Identity);
        Decryptor::new_buffered(ArmoredReader::new(input)).and_then(|file| file.decrypt(keys)).map_err(|error| {
            match error {
                DecryptError::NoMatchingKeys if self.0.is_empty() => {
                    "is encrypted: give the file with its private key as --identity"
                }
                DecryptError::NoMatchingKeys => {
                    "is encrypted to other keys than --identity has: after a change of keys, give both files as OLD,NEW"
                }
                _ => "cannot be decrypted: its head is damaged",
            }
            .to_owned()
        })
    }
}
