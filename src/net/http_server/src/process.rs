//! Hooks into the program that embeds the API. They show variables, set the log's level, and take profiles.
//!
//! The program (`quorate`) supplies them.

use std::fmt;
use std::sync::Arc;

use serde_json::{Map, Value};

/// Returns variables of the process by name, for `/debug/vars`.
pub type TellVariables = Arc<dyn Fn() -> Map<String, Value> + Send + Sync>;

/// Sets the lowest level that is logged. Returns false if the level does not exist.
pub type SetLogLevel = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// The hooks that the embedding program supplies. Each hook is optional.
#[derive(Clone, Default)]
pub struct Process {
    /// Returns the variables for `/debug/vars`.
    pub variables: Option<TellVariables>,
    /// Changes the log's level at run time.
    pub set_log_level: Option<SetLogLevel>,
    /// Takes the profiles for `/debug/pprof/`.
    pub profiler: Option<Arc<dyn Profiler>>,
    /// The command line that started the process.
    pub command_line: Vec<String>,
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Process").finish_non_exhaustive()
    }
}

/// Takes profiles of the process, in the gzipped form of `profile.proto`. Methods that may take long are called on a
/// thread of their own.
pub trait Profiler: Send + Sync {
    /// Begins to sample CPU time. The error says why that is not possible.
    fn start_cpu(&self) -> Result<Box<dyn CpuSamples>, String>;

    /// A profile of the memory in use.
    fn heap(&self) -> Result<Vec<u8>, String>;

    /// The name of the function at an address of the program.
    fn function(&self, address: usize) -> Option<String>;
}

/// A CPU profile that is being taken. Sampling ends when this is dropped.
pub trait CpuSamples: Send {
    /// Ends the sampling and returns the profile.
    fn finish(self: Box<Self>) -> Result<Vec<u8>, String>;
}
