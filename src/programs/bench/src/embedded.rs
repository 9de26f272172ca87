//! `quorate-bench embedded` runs the embedded server, so that the row of that name can measure it as a process.

use anyhow::Context as _;
use quorate::{Server, Settings};

/// Serves until the process is killed. `words` are flags of the server, as `--name=value` or `--name value`.
pub fn run(data_dir: &str, words: &[String]) -> anyhow::Result<()> {
    let (mut settings, mut words) = (Settings::new(data_dir), words.iter().map(String::as_str));
    while let Some(flag) = words.next() {
        let (name, value) =
            flag.split_once('=').or_else(|| Some((flag, words.next()?))).context("a flag lacks its value")?;
        settings = settings.flag(name.trim_start_matches('-'), value);
    }
    let serve = async { Err(Server::start(settings).await?.ended().await.into()) };
    tokio::runtime::Builder::new_current_thread().build()?.block_on(serve)
}
