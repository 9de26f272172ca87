//! Finds the members of the cluster by their peer URLs, and keeps these URLs in a file. The file is replaced
//! atomically.
//!
//! The program (`quorate`) opens the `Cluster` at startup. The proxy (the parent module) then asks it periodically for
//! the members' client URLs.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use http::Request;
use http_body_util::{BodyExt as _, Full, Limited};
use quorate_runtime::Rt;
use quorate_runtime::clock::timeout;
use quorate_runtime::disk::{OpenMode, read_file};
use quorate_runtime::spawn::{Worker, run_on};
use quorate_types::{Url, io_error_text};
use serde::{Deserialize, Serialize};

use super::transport::Transport;

/// The file with the peer URLs, within the directory of the proxy.
const FILE: &str = "cluster";

/// How long a member may take to list the others, as in etcd.
const LIST_LIMIT: Duration = Duration::from_secs(10);
const LIST_BYTES_MAX: usize = 16 << 20;

/// The content of the file.
#[derive(Deserialize, Serialize)]
struct Stored {
    #[serde(rename = "PeerURLs")]
    peer_urls: Vec<String>,
}

/// A member in the response of `/members`.
#[derive(Deserialize)]
struct ListedMember {
    #[serde(default, rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(default, rename = "clientURLs")]
    client_urls: Vec<String>,
}

/// The members of the cluster.
pub struct Cluster {
    /// The directory of the proxy.
    dir: PathBuf,
    /// Sends requests to the peer ports of members.
    transport: Arc<Transport>,
    /// Writes the file.
    worker: Arc<dyn Worker>,
    peer_urls: Vec<String>,
}

impl Cluster {
    /// Reads the peer URLs from the file in `dir`. If there is no file, uses the `given` URLs. Creates `dir`. Blocks
    /// the calling thread.
    ///
    /// # Errors
    /// If the file is damaged, or the directory cannot be created.
    pub fn open(rt: &Rt, dir: &Path, transport: Arc<Transport>, given: Vec<String>) -> Result<Self, String> {
        let failed = |path: &Path, error: &io::Error| format!("{}: {}", path.display(), io_error_text(error));
        rt.create_dir_all(dir).map_err(|error| failed(dir, &error))?;
        let path = dir.join(FILE);
        let peer_urls = match read_file(&**rt, &path) {
            Ok(text) => {
                let stored: Stored = serde_json::from_slice(&text).map_err(|error| {
                    format!("{}: {error}; remove the file to use --initial-cluster", path.display())
                })?;
                tracing::info!(peer_urls = ?stored.peer_urls, cluster_file = %path.display(), "proxy using peer URLS from cluster file");
                stored.peer_urls
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                tracing::info!(peer_urls = ?given, "proxy using peer URLS");
                given
            }
            Err(error) => return Err(failed(&path, &error)),
        };
        Ok(Self { dir: dir.to_owned(), transport, worker: rt.worker("proxy-files"), peer_urls })
    }

    /// True if `dir` has a file that names a cluster. Blocks the calling thread.
    pub fn is_stored(rt: &Rt, dir: &Path) -> bool {
        rt.exists(&dir.join(FILE)).unwrap_or(false)
    }

    /// The URLs of all members for clients. Empty if no member responds.
    pub(crate) async fn client_urls(&mut self, rt: &Rt) -> Vec<String> {
        for peer in self.peer_urls.clone() {
            match timeout(&**rt, LIST_LIMIT, self.list(&peer)).await.unwrap_or_else(|_| Err("no answer in time".into()))
            {
                Ok(members) => {
                    let sorted = |urls: fn(&ListedMember) -> &Vec<String>| {
                        let mut urls: Vec<String> = members.iter().flat_map(urls).cloned().collect();
                        urls.sort_unstable();
                        urls
                    };
                    self.keep(rt, sorted(|member| &member.peer_urls)).await;
                    return sorted(|member| &member.client_urls);
                }
                Err(error) => tracing::warn!(address = peer, error, "failed to get cluster response"),
            }
        }
        Vec::new()
    }

    async fn list(&self, peer: &str) -> Result<Vec<ListedMember>, String> {
        let url = Url::parse(peer)?;
        let request = Request::get("/members").header(http::header::HOST, url.authority()).body(Full::default());
        let response = self.transport.send(&url, request.map_err(|error| error.to_string())?).await?;
        if !response.status().is_success() {
            return Err(format!("the member responded with {}", response.status()));
        }
        let body = Limited::new(response.into_body(), LIST_BYTES_MAX).collect().await;
        let body = body.map_err(|error| error.to_string())?.to_bytes();
        let members: Vec<ListedMember> = serde_json::from_slice(&body).map_err(|error| error.to_string())?;
        if members.is_empty() {
            return Err("the member lists no members".into());
        }
        Ok(members)
    }

    /// Writes the file if the members have changed.
    async fn keep(&mut self, rt: &Rt, peer_urls: Vec<String>) {
        let (path, bytes) = (self.dir.join(FILE), serde_json::to_vec(&Stored { peer_urls: peer_urls.clone() }));
        let Ok(bytes) = bytes else { return };
        let (disk, dir) = (rt.clone(), self.dir.clone());
        let writing = move || -> io::Result<()> {
            if read_file(&*disk, &path).is_ok_and(|known| known == bytes) {
                return Ok(());
            }
            let new = path.with_extension("bak");
            let file = disk.open(&new, OpenMode::OpenOrCreate)?;
            file.set_len(0)?;
            file.write_all_at(&bytes, 0)?;
            file.sync_all()?;
            disk.rename(&new, &path)?;
            disk.sync_dir(&dir)
        };
        match run_on(&*self.worker, writing).await {
            Ok(Ok(())) if peer_urls != self.peer_urls => {
                tracing::info!(from = ?self.peer_urls, to = ?peer_urls, "proxy updated peer URLs");
            }
            Ok(Err(error)) => {
                tracing::warn!(%error, path = %self.dir.join(FILE).display(), "proxy failed to write cluster file")
            }
            _ => {}
        }
        self.peer_urls = peer_urls;
    }
}
