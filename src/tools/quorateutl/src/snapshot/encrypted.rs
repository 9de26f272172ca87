//! Opens a snapshot that `snapshot save --recipients` or the program `age` has encrypted.
//!
//! Its content goes into a file without a name, so that nothing stays on the disk, however the command ends. Simulated
//! runs never encrypt.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Write as _};
use std::path::{Path, PathBuf};

use quorate_archive::{Identities, is_encrypted};
use quorate_command_line::files::nameless_file;
use quorate_runtime::Rt;
use quorate_runtime::disk::OpenMode;
use quorate_types::io_error_text;

use crate::failure::Failure;

/// A path as the user has given it, or the decrypted copy of that file.
pub struct Decrypted {
    /// What to read, as long as this value lives.
    pub path: PathBuf,
    given: String,
    _copy: Option<File>,
}

impl Decrypted {
    /// Decrypts `path` if it is an encrypted file. `identity` names the files with the private keys.
    ///
    /// # Errors
    /// The text says what is wrong. A path that cannot be read at all is left to its reader.
    pub fn open(rt: &Rt, path: &Path, identity: &str) -> Result<Self, String> {
        let (given, mut head) = (path.display().to_string(), [0; 32]);
        let read = rt.open(path, OpenMode::ReadOnly).and_then(|file| file.read_exact_at(&mut head, 0));
        if read.is_err() || !is_encrypted(&head) {
            return Ok(Self { path: path.to_owned(), given, _copy: None });
        }
        let failed = |error: io::Error| match error.raw_os_error() {
            None => format!("{given} is damaged or cut off: use another snapshot"),
            Some(_) => format!("cannot decrypt {given} into TMPDIR: {}", io_error_text(&error)),
        };
        let input = BufReader::new(File::open(path).map_err(failed)?);
        let mut input = Identities::read(rt, identity)?.decrypt(input).map_err(|why| format!("{given} {why}"))?;
        let (copy, path) = nameless_file(rt)?;
        let mut output = BufWriter::with_capacity(1 << 20, &copy);
        io::copy(&mut input, &mut output).and_then(|_| output.flush()).map_err(failed)?;
        drop(output);
        Ok(Self { path, given, _copy: Some(copy) })
    }

    /// Puts the user's name for the file into a message about it.
    pub fn named(&self, text: &str) -> String {
        text.replace(&*self.path.to_string_lossy(), &self.given)
    }

    pub(crate) fn blame(&self, failure: Failure) -> Failure {
        Failure { what: self.named(&failure.what), advice: failure.advice.map(|advice| self.named(&advice)), ..failure }
    }
}
