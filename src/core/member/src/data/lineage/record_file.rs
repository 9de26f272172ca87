//! Keeps the reconciler's record: a JSON object in `member/quorate.mending`, with a spare copy in the file of the
//! lineage.
//!
//! The record is all that disarms a forgotten instruction, so the loss of either file must not turn it into defaults.

use std::io;
use std::path::PathBuf;

use quorate_runtime::Rt;
use quorate_runtime::disk::{OpenMode, read_file, remove_all};

use super::file::{Spare, checksum};
use crate::config::MemberConfig;

/// The checksum is the first field, which older releases ignore.
const SUM_BEGINS: &str = r#"{"sum":""#;

/// Where the file is.
pub fn path(config: &MemberConfig) -> PathBuf {
    config.member_dir().join("quorate.mending")
}

/// What one of the two places holds.
#[derive(Debug, PartialEq, Eq)]
pub enum Stored {
    /// No record.
    Nothing,
    /// Something that is no record.
    Damaged,
    /// A JSON object.
    Whole(String),
}

fn sealed(json: &str) -> String {
    let fields = json.strip_prefix('{').filter(|fields| *fields != "}").expect("an object with fields");
    format!("{SUM_BEGINS}{}\",{fields}\n", checksum(json))
}

fn opened(content: &[u8]) -> Option<String> {
    let text = str::from_utf8(content).ok()?;
    let Some(rest) = text.strip_prefix(SUM_BEGINS) else {
        // Up to release 0.5.0 the file had no checksum, and no line end.
        return (text.ends_with('}') && serde_json::from_str::<serde_json::Value>(text).is_ok()).then(|| text.into());
    };
    Some(format!("{{{}", rest.split_once("\",")?.1.trim_end())).filter(|json| sealed(json) == text)
}

fn read_own(rt: &Rt, config: &MemberConfig) -> io::Result<Option<Vec<u8>>> {
    match read_file(&**rt, &path(config)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

fn stored(content: Option<Vec<u8>>) -> Stored {
    content.map_or(Stored::Nothing, |content| opened(&content).map_or(Stored::Damaged, Stored::Whole))
}

/// The record: that of the file, or else the spare copy. Blocking.
pub fn read(rt: &Rt, config: &MemberConfig) -> io::Result<Stored> {
    Ok(match stored(read_own(rt, config)?) {
        whole @ Stored::Whole(_) => whole,
        own => match stored(Spare::Record.read(rt, config)?) {
            Stored::Nothing => own,
            spare => spare,
        },
    })
}

/// Makes the file and then the spare copy hold `json`, durably. Blocking.
pub fn write(rt: &Rt, config: &MemberConfig, json: &str) -> io::Result<()> {
    let text = sealed(json);
    if read_own(rt, config)?.as_deref() != Some(text.as_bytes()) {
        let new = path(config).with_extension("mending.new");
        rt.create_dir_all(&config.member_dir())?;
        remove_all(&**rt, &new)?;
        let file = rt.open(&new, OpenMode::CreateNew)?;
        file.write_all_at(text.as_bytes(), 0)?;
        file.sync_all()?;
        rt.rename(&new, &path(config))?;
    }
    rt.sync_dir(&config.member_dir())?;
    // The change has taken effect, and the next write tries again.
    if let Err(error) = Spare::Record.write(rt, config, &text) {
        tracing::warn!(%error, "cannot write member/quorate.history");
    }
    Ok(())
}

/// What is wrong with the record, if anything. Blocking.
pub fn fault(rt: &Rt, config: &MemberConfig) -> io::Result<Option<&'static str>> {
    Ok(match (stored(read_own(rt, config)?), stored(Spare::Record.read(rt, config)?)) {
        (Stored::Whole(_), Stored::Damaged) => {
            Some("its copy in quorate.history is damaged. The next start writes that again")
        }
        (Stored::Whole(_), _) | (Stored::Nothing, Stored::Nothing) => None,
        (_, Stored::Whole(_)) => {
            Some("the file is damaged or missing. The next start takes its copy from quorate.history")
        }
        _ => Some(
            "the file and its copy are damaged or missing. The next start takes --force-new-cluster and continueFrom \
             as used up",
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_formats_are_read_and_no_flipped_bit_or_cut_goes_unnoticed() {
        let old = include_bytes!("../../../fixtures/member/quorate.mending");
        let new = include_bytes!("../../../fixtures/history-2/member/quorate.mending");
        let json = opened(old).unwrap();
        assert!(json.contains(r#""has_used_flag":true"#));
        assert_eq!((opened(new).as_ref(), sealed(&json).as_bytes()), (Some(&json), &new[..]));
        for bit in 0..new.len() * 8 {
            let mut damaged = new.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!((opened(&damaged), opened(&new[..bit / 8])), (None, None), "bit {bit}");
        }
    }
}
