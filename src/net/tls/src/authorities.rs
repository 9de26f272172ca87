//! The trusted certificates of a CA file, which may be replaced at any time.
//!
//! A new connection uses the file as it is now, and open connections are not affected. All listeners and dialers of one
//! [`TlsSettings`](crate::TlsSettings) share what was read. So they always agree, and a change is logged once.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use quorate_runtime::Rt;
use quorate_runtime::spawn::Worker;

use crate::certificate::pem::PemFile;
use crate::chain::Roots;
use crate::files::FileCache;
use crate::identity;

/// The authorities in a CA file. Clones share them.
#[derive(Clone)]
pub struct Authorities {
    file: FileCache<Roots>,
    /// How many contents of the file were accepted, including the first.
    versions: Arc<AtomicU64>,
}

impl Authorities {
    fn load(rt: &Rt, path: &str) -> Result<Self, String> {
        let versions = Arc::new(AtomicU64::new(0));
        let (file, accepted) = (path.to_owned(), versions.clone());
        let parse = move |contents: &[Vec<u8>]| {
            let pem = contents.first().map(Vec::as_slice).unwrap_or_default();
            let is_change = accepted.load(Ordering::Relaxed) > 0;
            // A start skips damaged entries, as Go does. Later they mean a half-written file, which may lack an
            // authority that is in use.
            if is_change && PemFile::read(pem).damaged > 0 {
                return Err(format!("{file}: an entry is cut off or damaged"));
            }
            let roots = Roots::new(identity::certificates_in(&file, pem)?);
            accepted.fetch_add(1, Ordering::Relaxed);
            if is_change {
                tracing::info!(file, authorities = roots.subjects().len(), "reloaded the trusted CA file");
            }
            Ok(roots)
        };
        Ok(Self { file: FileCache::new(rt, &[path], Box::new(parse))?, versions })
    }

    /// Reads the file again, on `worker`. If it cannot be used, the earlier authorities stay trusted.
    pub(crate) async fn roots(&self, rt: &Rt, worker: &dyn Worker) -> Arc<Roots> {
        self.file.now_or_last(rt, worker).await
    }

    /// Reads the file again, on `worker`, and returns how many certificates are trusted now.
    pub async fn count(&self, rt: &Rt, worker: &dyn Worker) -> usize {
        self.roots(rt, worker).await.subjects().len()
    }

    /// How often a changed file has been accepted.
    pub fn reloads(&self) -> u64 {
        self.versions.load(Ordering::Relaxed) - 1
    }
}

/// Holds the [`Authorities`] of one [`TlsSettings`](crate::TlsSettings), once a listener or a dialer has read them.
#[derive(Default)]
pub struct LoadedAuthorities(OnceLock<Authorities>);

impl LoadedAuthorities {
    /// The authorities; `None` if there is no CA file, or no listener or dialer uses it.
    pub fn get(&self) -> Option<&Authorities> {
        self.0.get()
    }

    /// The authorities. The first call reads `path`, on the calling thread.
    pub(crate) fn get_or_load(&self, rt: &Rt, path: &str) -> Result<Authorities, String> {
        if let Some(loaded) = self.0.get() {
            return Ok(loaded.clone());
        }
        let loaded = Authorities::load(rt, path)?;
        Ok(self.0.get_or_init(|| loaded).clone())
    }
}

/// A clone is empty, because cloned settings may be given another file.
impl Clone for LoadedAuthorities {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl std::fmt::Debug for LoadedAuthorities {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LoadedAuthorities").finish_non_exhaustive()
    }
}
