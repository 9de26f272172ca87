//! Where an archive is, as an operator writes it: a directory, or `s3://BUCKET/PREFIX?OPTION=VALUE&…`.

#[cfg(feature = "s3")]
mod s3;

use std::path::PathBuf;
use std::sync::Arc;

use quorate_runtime::Rt;

#[cfg(feature = "s3")]
pub use self::s3::S3Location;
use crate::stores::ObjectStore;
use crate::stores::dir::DirStore;

/// The place of an archive.
#[derive(Clone, Debug)]
pub enum Location {
    /// A directory.
    Dir(PathBuf),
    /// A prefix in a bucket.
    #[cfg(feature = "s3")]
    S3(Box<S3Location>),
    /// A store of the caller, such as a simulated one.
    Given(Arc<dyn ObjectStore>),
}

impl Location {
    /// Reads a location. `variable` returns the value of an environment variable.
    ///
    /// # Errors
    /// The text says what is wrong. It does not repeat the location, into which a secret may have been written.
    #[cfg_attr(not(feature = "s3"), expect(unused_variables, reason = "only S3 has variables"))]
    pub fn parse(text: &str, variable: &dyn Fn(&str) -> Option<String>) -> Result<Self, String> {
        // A URL with a slash too few would become a local folder, and look like a backup that has left the machine.
        let is_scheme =
            |start: &str| start.starts_with(char::is_alphabetic) && start.chars().all(char::is_alphanumeric);
        let is_url = |(start, rest): (&str, &str)| {
            start.eq_ignore_ascii_case("s3") || (is_scheme(start) && rest.starts_with('/'))
        };
        let has_option = ["?endpoint=", "?region=", "?keys="].iter().any(|option| text.contains(option));
        let is_folder = !has_option && !text.starts_with("s3//") && !text.split_once(':').is_some_and(is_url);
        match text.split_once("://") {
            None if text.is_empty() => Err("the archive's location is empty".to_owned()),
            None if is_folder => Ok(Self::Dir(text.into())),
            #[cfg(not(feature = "s3"))]
            Some(("s3", _)) => Err(quorate_types::missing_feature("s3://", "s3")),
            #[cfg(feature = "s3")]
            Some(("s3", rest)) => Ok(Self::S3(Box::new(S3Location::parse(rest, variable)?))),
            _ => Err("an archive is a directory, or s3://BUCKET/PREFIX?endpoint=URL".to_owned()),
        }
    }

    /// The location as a word for a shell, without secrets.
    pub fn word(&self) -> String {
        let text = match self {
            Self::Dir(root) => root.display().to_string(),
            #[cfg(feature = "s3")]
            Self::S3(location) => format!("s3://{}", location.text),
            Self::Given(_) => "PLACE".to_owned(),
        };
        let text = quorate_types::secrets::shown_value("archive", &text);
        let is_plain = text.chars().all(|letter| letter.is_ascii_alphanumeric() || "/:._-".contains(letter));
        if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
    }

    /// Prepares the store. Reads the files of keys and certificates, and nothing else.
    pub(crate) fn open(&self, rt: &Rt) -> Result<Arc<dyn ObjectStore>, String> {
        Ok(match self {
            Self::Dir(root) => Arc::new(DirStore::new(rt, root)),
            #[cfg(feature = "s3")]
            Self::S3(location) => Arc::new(crate::stores::s3::S3Store::new(rt, location)?),
            Self::Given(store) => Arc::clone(store),
        })
    }
}
