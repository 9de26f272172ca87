//! The output of `--version`: etcd's four lines, which tools parse, and then Quorate's own version.

/// The etcd release whose behaviour this version has.
pub(crate) const ETCD_VERSION: &str = quorate_member::SERVER_VERSION;

/// The version of Quorate.
pub(crate) const QUORATE_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The commit of the build, if the build was given one.
pub(crate) const GIT_SHA: &str = match option_env!("QUORATE_GIT_SHA") {
    Some(sha) => sha,
    None => "Not provided",
};

/// Shown where etcd shows the version of Go.
pub(crate) const GO_VERSION: &str = "none (written in Rust)";

/// Go's name of the operating system.
pub(crate) const OS: &str = std::env::consts::OS;

/// Go's name of the architecture.
pub const ARCH: &str = if cfg!(target_arch = "x86_64") {
    "amd64"
} else if cfg!(target_arch = "aarch64") {
    "arm64"
} else if cfg!(all(target_arch = "powerpc64", target_endian = "little")) {
    "ppc64le"
} else {
    std::env::consts::ARCH
};

/// What a build with seeded bugs says about itself. `packaging/install.sh` looks for the first words.
const NO_RELEASE: &str = "NOT A RELEASE: this build has seeded bugs that can be switched on. Use it only for tests";

/// Warns if this build has seeded bugs. Each start of a server or a proxy calls it.
pub fn warn_if_no_release() {
    if quorate_runtime::bug::ARE_BUILT_IN {
        tracing::warn!("{NO_RELEASE}");
    }
}

/// The output of `--version`.
pub fn lines() -> String {
    let warning = if quorate_runtime::bug::ARE_BUILT_IN { format!("{NO_RELEASE}\n") } else { String::new() };
    format!(
        "etcd Version: {ETCD_VERSION}\n\
         Git SHA: {GIT_SHA}\n\
         Go Version: {GO_VERSION}\n\
         Go OS/Arch: {OS}/{ARCH}\n\
         Quorate Version: {QUORATE_VERSION}\n{warning}"
    )
}
