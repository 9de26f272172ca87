//! `--desired-state-file`, and the files that it names.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use quorate_member::{DesiredSource, DesiredState, MemberConfig, Restore};
use quorate_runtime::{BoxFuture, Rt};

use super::secret_file;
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
    Ok(Some(Arc::new(file)))
}

/// The flags in the desired state. [`source`] reports a file that cannot be read.
pub fn flags(settings: &Settings) -> Vec<String> {
    read(settings.text("desired-state-file")).unwrap_or_default().flags
}

fn read(path: &str) -> Result<DesiredState, String> {
    let mut state = DesiredState::parse(fs::read(path).map_err(|error| error.to_string())?)?;
    if let Some(restore) = &mut state.restore {
        restore.identity.take_if(|file| !Path::new(file).exists());
    }
    let Some((dir, users)) = state.password_dir.as_ref().zip(state.users.as_ref()) else { return Ok(state) };
    // Without this check, a volume that is not mounted would withdraw all passwords.
    fs::read_dir(dir).map_err(|error| format!("passwordDir {dir}: {error}"))?;
    for name in users.keys().map(String::as_str).chain(["root"]) {
        let password = secret_file::read(&Path::new(dir).join(name), 1..=PASSWORD_BYTES_MAX)?;
        state.passwords.extend(password.map(|password| (name.to_owned(), password)));
    }
    Ok(state)
}

impl DesiredSource for StateFile {
    fn read(&self) -> Result<DesiredState, String> {
        let wrong = |why: String| format!("--desired-state-file {}: {why}", self.path);
        let mut state = read(&self.path).map_err(wrong)?;
        state.has_certificate_logins = self.has_certificate_logins;
        let can_root_log_in = self.has_certificate_logins || state.passwords.contains_key("root");
        if let Some(dir) = state.password_dir.as_ref().filter(|_| !can_root_log_in) {
            return Err(wrong(format!(
                "root could not log in: put its password into {dir}/root, or use --client-cert-auth"
            )));
        }
        Ok(state)
    }

    fn archive(&self) -> String {
        self.archive.clone()
    }

    fn restore(&self, rt: &Rt, member: MemberConfig, from: Restore) -> BoxFuture<'static, Result<String, String>> {
        quorate_utl::restore(rt, member, from)
    }
}
