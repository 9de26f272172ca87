//! The tools that are part of this program. A link to it with the name of a tool runs that tool, so there is one file
//! to install. The names of etcd's tools work too.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::ExitCode;

/// A program inside this program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tool {
    /// The client for the command line.
    Ctl,
    /// The tool that works on the files of a stopped member.
    Utl,
}

impl Tool {
    fn named(program: &OsStr) -> Option<Self> {
        match Path::new(program).file_name()?.to_str()? {
            "quoratectl" | "etcdctl" => Some(Tool::Ctl),
            "quorateutl" | "etcdutl" => Some(Tool::Utl),
            _ => None,
        }
    }
}

/// Runs a tool if this program was started under the tool's name, or if the first argument is the tool's name, as in
/// `quorate quoratectl get a`. `None` if this is the server.
pub fn run(mut words: Vec<OsString>) -> Option<ExitCode> {
    let is_asked_for = words.get(1).and_then(|word| Tool::named(word)).is_some();
    let (own_name, _) = words.split_first()?;
    if Tool::named(own_name).is_none() && is_asked_for {
        words.remove(0);
    }
    Some(match Tool::named(words.first()?)? {
        #[cfg(feature = "tools")]
        Tool::Ctl => quorate_ctl::run(words, &quorate_utl::FileReader),
        #[cfg(feature = "tools")]
        Tool::Utl => quorate_utl::run(words),
        #[cfg(not(feature = "tools"))]
        Tool::Ctl | Tool::Utl => {
            eprintln!("Error: {}", quorate_types::missing_feature(&words[0].to_string_lossy(), "tools"));
            ExitCode::FAILURE
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tool_is_known_by_its_name() {
        let tool = |program: &str| Tool::named(OsStr::new(program));
        assert_eq!((tool("quoratectl"), tool("/usr/bin/etcdctl")), (Some(Tool::Ctl), Some(Tool::Ctl)));
        assert_eq!((tool("./quorateutl"), tool("etcdutl")), (Some(Tool::Utl), Some(Tool::Utl)));
        assert_eq!((tool("quorate"), tool("/usr/bin/etcd"), tool("")), (None, None, None));
    }
}
