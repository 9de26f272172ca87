//! `quorateutl explain`: tells from the logs of members what happened to their cluster.

use std::io::{self, BufWriter, Write as _};

use quorate_explain::{Id, Reader, When};

use crate::cli::Values;
use crate::disks::progress;
use crate::failure::{ExitStatus, Failure, Outcome};
use crate::output::{Format, write_out};

pub fn run(values: &Values) -> Outcome {
    let (paths, format, lists) = (values.words(), values.format()?, values.switch("unplaced"));
    if paths.is_empty() {
        let failure = Failure::with_status(ExitStatus::BadArguments, "explain requires at least one log");
        return Err(failure.advise("Give files or directories, or - for the standard input."));
    }
    let cluster = match values.text("cluster") {
        text if text.is_empty() => None,
        text => Some(Id::from_str_radix(&text, 16).map_err(|_| {
            values
                .wrong(format!("invalid argument {text:?} for \"--cluster\" flag: the id of a cluster, in hexadecimal"))
        })?),
    };
    let when = |flag: &str| match values.text(flag) {
        text if text.is_empty() => Ok(None),
        text => text
            .parse::<When>()
            .map(Some)
            .map_err(|wanted| values.wrong(format!("invalid argument {text:?} for \"--{flag}\" flag: {wanted}"))),
    };
    let (since, until) = (when("since")?, when("until")?);
    let mut out = BufWriter::new(io::stdout());
    // A closed pipe, as with `head`, is not an error.
    let mut list = |file: &str, number: u64, line: &str| drop(writeln!(out, "{file}:{number}: {line}"));
    let mut reader = if lists { Reader::listing(&mut list) } else { Reader::default() };
    reader.limit(since, until);
    let mut bar = None;
    let read = reader.read_paths(&paths, &mut |done, total| {
        bar.get_or_insert_with(|| progress::bar("reading", total)).set_position(done);
    });
    bar.inspect(|bar| bar.finish_and_clear());
    read.map_err(Failure::new)?;
    if lists {
        return Ok(());
    }
    let logs = reader.explain(cluster).map_err(Failure::new)?;
    write_out(&if format == Format::Json { logs.json() } else { logs.text(values.switch("all")) })?;
    if let Some(file) = values.path("report") {
        std::fs::write(&file, quorate_report::html(&logs.page())).map_err(Failure::io("write", &file))?;
        eprintln!("The report is in {}", file.display());
    }
    Ok(())
}
