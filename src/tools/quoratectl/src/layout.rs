//! Text for a terminal of 80 columns, and the commands that an operator should type next.

use std::env;

use quorate_command_line::flag::Definition;
use quorate_command_line::terminal::{COLUMNS, command, shell_word, wrapping};
use quorate_types::escaped_key;
use quorate_types::secrets::shown_value;
use textwrap::core::display_width as width;

use crate::cli::Invocation;
use crate::failure::{Exit, Failure};
use crate::options::{self, GlobalOptions};
use crate::output::OutputForm;
use crate::screen;

/// The longest beginning of `text` that fits into `columns`.
fn beginning(text: &str, columns: usize) -> &str {
    let mut used = 0;
    let end = text.char_indices().find(|(at, letter)| {
        used += width(&text[*at..at + letter.len_utf8()]);
        used > columns
    });
    &text[..end.map_or(text.len(), |(at, _)| at)]
}

/// A server's text without anything that a terminal would obey. Backslashes stay, so it may be escaped already.
pub fn harmless(text: &str) -> String {
    text.split('\\').map(|part| escaped_key(part.as_bytes())).collect::<Vec<_>>().join("\\")
}

/// Breaks `text` into lines that begin with `indent`.
pub fn paragraph(indent: &str, text: &str) -> String {
    let options = wrapping(COLUMNS).initial_indent(indent).subsequent_indent(indent);
    if text.trim().is_empty() { String::new() } else { textwrap::fill(harmless(text).trim(), options) + "\n" }
}

/// Lines with aligned cells. `sides` has `<` or `>` for each column. The column `elastic` loses the middle of its
/// cells if the table is too wide.
pub fn table(sides: &str, elastic: usize, rows: &[Vec<String>]) -> String {
    let rows: Vec<Vec<String>> = rows.iter().map(|row| row.iter().map(|cell| harmless(cell)).collect()).collect();
    let widest = |column: usize| rows.iter().map(|row| width(&row[column])).max().unwrap_or(0);
    let mut widths: Vec<usize> = (0..sides.len()).map(widest).collect();
    let excess = (widths.iter().sum::<usize>() + 2 * (sides.len() - 1)).saturating_sub(COLUMNS);
    widths[elastic] = widths[elastic].saturating_sub(excess).max(widths[elastic].min(6));
    let line = |row: &Vec<String>| {
        let cells = row.iter().zip(sides.chars()).zip(&widths).map(|((cell, side), columns)| {
            let cell = shortened(cell, *columns);
            let padding = " ".repeat(columns.saturating_sub(width(&cell)));
            if side == '<' { cell + &padding } else { padding + &cell }
        });
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned() + "\n"
    };
    rows.iter().map(line).collect()
}

fn shortened(text: &str, columns: usize) -> String {
    if width(text) <= columns {
        return text.to_owned();
    }
    let start = beginning(text, (columns - 3) / 2);
    let reversed: String = text.chars().rev().collect();
    let end: String = beginning(&reversed, columns - 3 - width(start)).chars().rev().collect();
    format!("{start}...{end}")
}

/// A time in the largest unit of which it has at least two.
pub fn span(secs: f64) -> String {
    let units = [(86_400.0, "days"), (3600.0, "hours"), (60.0, "minutes")];
    let (size, unit) = units.into_iter().find(|(size, _)| secs >= 2.0 * size).unwrap_or((1.0, "seconds"));
    format!("{:.0} {unit}", secs / size)
}

/// Names as a list in a sentence.
pub fn listed(names: &[String]) -> String {
    match names {
        [others @ .., last] if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => names.concat(),
    }
}

/// True for JSON, false for text. These commands have no other form, and say so before they do anything.
pub fn wants_json(options: &GlobalOptions) -> Result<bool, Failure> {
    match options.printer.form {
        OutputForm::Json => Ok(true),
        OutputForm::Simple | OutputForm::Table => Ok(false),
        _ => Err(Failure::Text(Exit::BadFeature, "this command has only the output formats simple and json".into())),
    }
}

/// The endpoints that a command needs.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Reach {
    /// The user's endpoints.
    Cluster,
    /// The user's endpoint if there is only one, and otherwise this URL.
    AnyMember(String),
    /// This URL.
    Member(String),
}

/// True unless the user's flags and variables name exactly one endpoint.
pub fn has_several_endpoints(invocation: &Invocation) -> bool {
    let value = |flag: &Definition| env::var(options::variable(flag)).unwrap_or_default() + invocation.flags.text(flag);
    value(&options::ENDPOINTS.definition).contains(',') || !value(&options::DISCOVERY_SRV.definition).is_empty()
}

/// The flags by which a user names the cluster's endpoints.
pub fn endpoint_flags() -> [&'static Definition; 2] {
    [&options::ENDPOINTS.definition, &options::DISCOVERY_SRV.definition]
}

/// The words before a command that sets `flags` itself. A flag is refused while its variable is set.
pub fn without_variables(flags: &[&Definition]) -> Vec<String> {
    let set = flags.iter().map(|flag| options::variable(flag)).filter(|name| env::var_os(name).is_some());
    let options: Vec<_> = set.map(|name| format!("-u {name}")).collect();
    Vec::from_iter((!options.is_empty()).then(|| format!("env {}", options.join(" "))))
}

/// A command line that the operator may type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NextCommand {
    /// Its words, quoted for a shell.
    words: Vec<String>,
    /// True if `words` lacks the beginning, which is this program.
    is_own: bool,
    /// The endpoints that an own command needs.
    reach: Reach,
    /// Where or why to type it; may be empty.
    remark: String,
}

impl NextCommand {
    /// A command of this program for the same cluster.
    pub fn own(line: &str) -> Self {
        Self { is_own: true, ..Self::other(line) }
    }

    /// A command of another program.
    pub fn other(line: &str) -> Self {
        Self {
            words: line.split(' ').map(str::to_owned).collect(),
            is_own: false,
            reach: Reach::Cluster,
            remark: String::new(),
        }
    }

    /// Sends the command to the member at `url`.
    pub fn at(self, url: &str) -> Self {
        Self { reach: Reach::Member(url.to_owned()), ..self }
    }

    /// Sends a command that takes only one endpoint to `url`, if the user has named several.
    pub fn at_one(self, url: &str) -> Self {
        Self { reach: Reach::AnyMember(url.to_owned()), ..self }
    }

    /// Adds `--yes` to a command that would ask, if there is no terminal in which it could.
    pub fn confirmed(self) -> Self {
        if screen::has_keyboard() { self } else { self.word("--yes".into()) }
    }

    /// Adds a word that is quoted already.
    pub fn word(mut self, word: String) -> Self {
        self.words.push(word);
        self
    }

    /// Adds the remark.
    pub fn remark(self, remark: impl Into<String>) -> Self {
        Self { remark: remark.into(), ..self }
    }

    /// The words. An own command gets the flags by which `invocation` has reached its cluster, without secrets.
    fn words(&self, invocation: &Invocation) -> Vec<String> {
        if !self.is_own {
            return self.words.clone();
        }
        let flags = [
            &options::ENDPOINTS.definition,
            &options::DISCOVERY_SRV.definition,
            &options::DISCOVERY_SRV_NAME.definition,
            &options::INSECURE_DISCOVERY.definition,
            &options::CACERT.definition,
            &options::CERT.definition,
            &options::KEY.definition,
            &options::SKIP_VERIFY.definition,
            &options::INSECURE_TRANSPORT.definition,
            &options::USER.definition,
        ];
        let url = match &self.reach {
            Reach::Member(url) => Some(url),
            Reach::AnyMember(url) if has_several_endpoints(invocation) => Some(url),
            Reach::AnyMember(_) | Reach::Cluster => None,
        };
        let (replaced, kept): (Vec<_>, Vec<_>) = flags.into_iter().partition(|flag| {
            self.words.iter().any(|word| word.starts_with(&format!("--{}=", flag.name)))
                || url.is_some() && endpoint_flags().iter().any(|other| other.name == flag.name)
        });
        let word = |name: &str, value: &str| {
            let value = match name {
                "user" => value.split(':').next().unwrap_or_default().to_owned(),
                name => shown_value(name, value),
            };
            format!("--{name}={}", shell_word(value))
        };
        let mut words = without_variables(&replaced);
        words.push(invocation.program.clone());
        words.extend(url.map(|url| word("endpoints", url)));
        let given = kept.into_iter().filter(|flag| invocation.flags.has(flag));
        words.extend(given.map(|flag| word(flag.name, invocation.flags.text(flag))));
        [words, self.words.clone()].concat()
    }

    /// The command in one line.
    pub fn line(&self, invocation: &Invocation) -> String {
        let remark = if self.remark.is_empty() { String::new() } else { format!("  # {}", self.remark) };
        harmless(&(self.words(invocation).join(" ") + &remark))
    }

    /// The command in lines that can be pasted into a shell. Only a word that is too long for a line exceeds it.
    fn lines(&self, invocation: &Invocation) -> String {
        let line = format!("  {}\n", self.line(invocation));
        if width(&line) <= COLUMNS + 1 {
            return line;
        }
        let words = Vec::from_iter(self.words(invocation).iter().map(|word| harmless(word)));
        paragraph("  # ", &self.remark) + &command(&words) + "\n"
    }
}

/// The end of a command's output.
pub fn next(invocation: &Invocation, commands: &[NextCommand]) -> String {
    commands.iter().fold("\nNext:\n".to_owned(), |text, command| text + &command.lines(invocation))
}

/// The commands for JSON.
pub fn next_lines(invocation: &Invocation, commands: &[NextCommand]) -> Vec<String> {
    commands.iter().map(|command| command.line(invocation)).collect()
}

#[cfg(test)]
mod tests {
    use quorate_command_line::flag::Values;

    use super::*;

    #[test]
    fn any_text_fits_and_has_no_control_character() {
        let long = format!("{} \x1b[2J\n{}", "日本".repeat(50), "word ".repeat(40));
        let rows = [vec!["1".to_owned(), long.clone()], vec!["100".to_owned(), "x".to_owned()]];
        for text in [paragraph("  ", &long), table("><", 1, &rows)] {
            assert!(text.lines().all(|line| width(line) <= COLUMNS && !line.contains(char::is_control)), "{text}");
        }
        assert_eq!(paragraph("", &long).matches("word").count(), 40);
    }

    #[test]
    fn the_next_command_reaches_the_same_cluster_and_shows_no_password() {
        let mut flags = Values::default();
        flags.set(&options::USER.definition, "root:secret").unwrap();
        flags.set(&options::PASSWORD.definition, "secret").unwrap();
        flags
            .set(&options::ENDPOINTS.definition, "https://first.example.org:2379,https://second.example.org:2379")
            .unwrap();
        let invocation = Invocation {
            program: "ctl".into(),
            files: &crate::no_files::NoFiles,
            path: Vec::new(),
            flags,
            arguments: Vec::new(),
            before_dashes: None,
        };
        let command = NextCommand::own("du").word(shell_word("it's\n")).remark("why");
        let expected = r"
Next:
  # why
  ctl \
    --endpoints=https://first.example.org:2379,https://second.example.org:2379 \
    --user=root du $'it\x27s\x0a'
";
        assert_eq!(next(&invocation, &[command]), expected);
    }
}
