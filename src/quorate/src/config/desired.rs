//! `--desired-state-file`, and the files that it names.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use quorate_member::{DesiredSource, DesiredState};
use quorate_runtime::{BoxFuture, Rt, spawn};
use quorate_runtime_tokio::{RuntimeOptions, TokioRuntime};

use crate::flags::{Origin, Settings};

/// bcrypt reads no more.
const PASSWORD_BYTES_MAX: usize = 72;

#[derive(Debug)]
struct StateFile {
    path: String,
    archive: String,
    has_certificate_logins: bool,
}

/// The source that `settings` name, which can be read now.
pub fn source(settings: &Settings) -> Result<Option<Arc<dyn DesiredSource>>, String> {
    let file = StateFile {
        path: settings.text("desired-state-file").to_owned(),
        archive: settings.text("archive").to_owned(),
        has_certificate_logins: settings.bool("client-cert-auth"),
    };
    if file.path.is_empty() {
        return Ok(None);
    }
    if !settings.bool("auto-join") {
        return Err("--desired-state-file needs --auto-join".to_owned());
    }
    if settings.bool("force-new-cluster") {
        return Err(
            "--force-new-cluster could make a cluster of each member: use continueFrom in --desired-state-file"
                .to_owned(),
        );
    }
    let state = file.read()?;
    if !state.flags.is_empty() && settings.get("desired-state-file").1 != Origin::CommandLine {
        return Err("a desired state with flags needs --desired-state-file on the command line".to_owned());
    }
    if state.users.is_some() && !state.passwords.contains_key("root") && !settings.bool("client-cert-auth") {
        tracing::warn!(
            "root cannot log in unless it has a password already: give it one in passwordDir, or use --client-cert-auth"
        );
    }
    Ok(Some(Arc::new(file)))
}

/// The flags in the desired state. [`source`] reports a file that cannot be read.
pub fn flags(settings: &Settings) -> Vec<String> {
    read(settings.text("desired-state-file")).unwrap_or_default().flags
}

fn read(path: &str) -> Result<DesiredState, String> {
    let mut state = DesiredState::parse(&fs::read_to_string(path).map_err(|error| error.to_string())?)?;
    if let Some(restore) = &mut state.restore {
        restore.identity.take_if(|file| !Path::new(file).exists());
    }
    let Some((dir, users)) = state.password_dir.as_ref().zip(state.users.as_ref()) else { return Ok(state) };
    for name in users.keys().map(String::as_str).chain(["root"]) {
        let file = Path::new(dir).join(name);
        match fs::read_to_string(&file).map(|text| text.trim_end_matches(['\r', '\n']).to_owned()) {
            Ok(password) if (1..=PASSWORD_BYTES_MAX).contains(&password.len()) => {
                _ = state.passwords.insert(name.to_owned(), password)
            }
            Ok(_) => return Err(format!("{}: a password needs 1 to {PASSWORD_BYTES_MAX} bytes", file.display())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(format!("{}: {error}", file.display())),
        }
    }
    Ok(state)
}

impl DesiredSource for StateFile {
    fn read(&self) -> Result<DesiredState, String> {
        let mut state = read(&self.path).map_err(|why| format!("--desired-state-file {}: {why}", self.path))?;
        state.has_certificate_logins = self.has_certificate_logins;
        Ok(state)
    }

    fn archive(&self) -> String {
        self.archive.clone()
    }

    /// The tool blocks its reactor, so it gets a runtime of its own. The member goes on answering its probes.
    fn run_tool(&self, rt: &Rt, words: Vec<String>) -> BoxFuture<'static, Result<String, String>> {
        let (worker, options) = (rt.worker("restore"), RuntimeOptions { reactors: 1, source: None });
        let tool = move || {
            let words = Vec::from_iter(words.iter().map(String::as_str));
            TokioRuntime::try_run(options, async |rt| Box::pin(quorate_utl::output_on(&rt, &words)).await)
                .map_err(|error| error.to_string())?
        };
        Box::pin(async move { spawn::run_on(&*worker, tool).await.map_err(|_gone| "the process is stopping")? })
    }
}
