//! Turns clap's errors into those of etcdutl. `cli::parse` calls it when clap rejects a command line.

use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::CliAction;
use crate::failure::{Failure, Outcome};

/// Returns the help text if the user asked for help, which clap reports as an error. Otherwise fails with etcdutl's
/// text for the error.
pub fn translate(program: &str, error: &clap::Error) -> Outcome<CliAction> {
    let text = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => text.clone(),
        Some(ContextValue::Strings(texts)) => texts.first().cloned().unwrap_or_default(),
        _ => String::new(),
    };
    let flag = || {
        let shown = text(ContextKind::InvalidArg);
        shown.split([' ', '=', '[']).next().unwrap_or_default().to_owned()
    };
    let what = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            return Ok(CliAction::Help(error.render().to_string()));
        }
        ErrorKind::InvalidSubcommand => {
            let unknown = text(ContextKind::InvalidSubcommand);
            let similar = text(ContextKind::SuggestedSubcommand);
            let unknown = Failure::new(format!("unknown command {unknown:?} for {program:?}"));
            return Err(unknown.advise(match similar.is_empty() {
                true => run_help(program),
                false => format!("Did you mean `{similar}`? {}", run_help(program)),
            }));
        }
        ErrorKind::UnknownArgument if flag().starts_with("--") => format!("unknown flag: {}", flag()),
        ErrorKind::UnknownArgument if flag().starts_with('-') => {
            format!("unknown shorthand flag: {:?} in {}", flag().chars().nth(1).unwrap_or('-'), flag())
        }
        ErrorKind::UnknownArgument => format!("unknown command {:?} for {program:?}", flag()),
        ErrorKind::InvalidValue | ErrorKind::NoEquals | ErrorKind::TooFewValues | ErrorKind::WrongNumberOfValues => {
            format!("flag needs an argument: {}", flag())
        }
        _ => error.to_string().lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned(),
    };
    Err(Failure::new(what).advise(run_help(program)))
}

/// The sentence that follows each error about the command line.
pub fn run_help(program: &str) -> String {
    format!("Run '{program} --help' for usage.")
}
