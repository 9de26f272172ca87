//! Reads jemalloc's heap profile: a text file with the stacks of all sampled allocations that were not freed yet.
//!
//! This module parses the file itself. The crates that could parse it switch off prost's recursion limit in the whole
//! program. That limit protects the stack from hostile requests.

use std::ffi::CString;
use std::os::unix::fs::DirBuilderExt as _;
use std::time::SystemTime;
use std::{env, fs, process};

use tikv_jemalloc_ctl::raw;

/// Stacks of addresses, innermost first, each with the estimated bytes that its allocations hold.
pub type SampledStacks = Vec<(Vec<usize>, i64)>;

/// Starts to sample allocations.
#[allow(unsafe_code)]
pub fn start() -> Result<(), String> {
    // SAFETY: jemalloc's manual gives this name the type bool.
    unsafe { raw::write(b"prof.active\0", true) }.map_err(|error| error.to_string())
}

/// Returns the stacks of all memory that is in use now.
#[allow(unsafe_code)]
pub fn in_use() -> Result<SampledStacks, String> {
    // A new directory that only this user can access, so that no other user can have placed a file in it.
    let nanos = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos();
    let dir = env::temp_dir().join(format!("quorate-heap-{}-{nanos}", process::id()));
    fs::DirBuilder::new().mode(0o700).create(&dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    let path = dir.join("heap");
    let name = CString::new(path.as_os_str().as_encoded_bytes()).map_err(|error| error.to_string())?;
    // SAFETY: jemalloc's manual gives this name the type `const char *`. jemalloc reads the text only during the call.
    let dumped = unsafe { raw::write(b"prof.dump\0", name.as_ptr()) };
    let text = dumped
        .map_err(|error| error.to_string())
        .and_then(|()| fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display())));
    // Files that are left in the temporary directory do no harm.
    let _ = fs::remove_dir_all(&dir);
    parse(&text?).ok_or_else(|| "jemalloc's profile has an unknown format".to_owned())
}

/// Parses version 2 of jemalloc's format.
fn parse(text: &str) -> Option<SampledStacks> {
    let mut lines = text.lines();
    let gap_bytes: f64 = lines.next()?.strip_prefix("heap_v2/")?.parse().ok()?;
    let mut in_use = SampledStacks::new();
    let mut stack = None;
    for line in lines.take_while(|line| !line.starts_with("MAPPED_LIBRARIES")) {
        if let Some(addresses) = line.strip_prefix("@ ") {
            let addresses = addresses.split_ascii_whitespace().map(|word| word.trim_start_matches("0x"));
            stack = Some(addresses.map(|digits| usize::from_str_radix(digits, 16).ok()).collect::<Option<_>>()?);
        } else if let Some(counts) = line.trim_start().strip_prefix("t*: ")
            && let Some(stack) = stack.take()
        {
            let mut counts = counts.split(": ").map(|word| word.split(' ').next().unwrap_or_default().parse::<f64>());
            let (objects, bytes) = (counts.next()?.ok()?, counts.next()?.ok()?);
            if objects > 0.0 {
                // Small allocations are sampled rarely, so each sample stands for many.
                in_use.push((stack, (bytes / (1.0 - (-(bytes / objects) / gap_bytes).exp())) as i64));
            }
        }
    }
    Some(in_use)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jemallocs_format_is_parsed() {
        let text = "heap_v2/524288\n  t*: 3: 1049600 [0: 0]\n@ 0x10 0x2f\n  t*: 1: 1048576 [0: 0]\n  t3: 1: 1048576 [0: 0]\n\
            @ 0x30\n  t*: 2: 1024 [0: 0]\n@ 0x40\n  t*: 0: 0 [0: 0]\n\nMAPPED_LIBRARIES:\n@ nothing\n";
        let in_use = parse(text).unwrap();
        assert_eq!(in_use.len(), 2);
        assert_eq!((&in_use[0].0, in_use[0].1), (&vec![0x10, 0x2f], 1_212_696));
        // An allocation of 512 bytes is sampled once in about 1024 times.
        assert_eq!((&in_use[1].0, in_use[1].1), (&vec![0x30], 1_049_088));
        assert_eq!(parse("heap_v3/1\n"), None);
    }
}
