//! Completion of command lines in shells.
//!
//! The scripts are short: they call the hidden command `__complete` with the words so far, the last of which may be
//! incomplete. That command prints a line for each proposal, with a description after a tab, and then a line with a
//! colon and the number of a `ShellDirective`. Scripts that cobra has generated for etcdctl use the same command, so
//! they work too.

use bytes::Bytes;
use quorate_types::Quoted;

use crate::command::{Body, Command, CommandMatch, HELP, find};
use crate::flag::{Definition, Kind};
use crate::{help, words};

/// The hidden command that the scripts call.
const COMPLETE: &str = "__complete";
/// A hidden command that prints proposals without descriptions.
const COMPLETE_NAMES: &str = "__completeNoDesc";

/// What a shell should do in addition to the proposals. The numbers are cobra's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum ShellDirective {
    /// Propose file names if there are no proposals.
    Files = 0,
    /// Propose nothing else.
    Nothing = 4,
}

/// A word that the shell may insert, with its description.
struct CompletionProposal {
    word: String,
    about: String,
}

/// The proposals, if `words` begins with a hidden command. The last word may be incomplete.
pub fn complete<A>(root: &'static Command<A>, program: &str, words: &[Bytes]) -> Option<String> {
    let [command, before @ .., last] = words else { return None };
    let with_descriptions = command == COMPLETE;
    if !with_descriptions && command != COMPLETE_NAMES {
        return None;
    }
    let (proposals, also) = proposals(root, before.to_vec(), &String::from_utf8_lossy(last));
    let mut text = String::new();
    for CompletionProposal { word, about } in proposals {
        text += &word;
        if with_descriptions && !about.is_empty() {
            text += &format!("\t{}", help::named(&about, program));
        }
        text.push('\n');
    }
    Some(format!("{text}:{}\n", also as u8))
}

fn proposals<A>(
    root: &'static Command<A>,
    before: Vec<Bytes>,
    last: &str,
) -> (Vec<CompletionProposal>, ShellDirective) {
    let found = find(root, before);
    let flags = all_flags(&found);
    // The value of a flag: `--flag=VALUE`, or the word after `--flag`.
    let given = found.words.last().map(|word| String::from_utf8_lossy(word).into_owned()).unwrap_or_default();
    let (flag_word, value, prefix) = match last.split_once('=') {
        Some((name, value)) if name.starts_with('-') => (name.to_owned(), value, format!("{name}=")),
        _ => (given, last, String::new()),
    };
    let valued = flags.iter().filter(|flag| flag.kind != Kind::Switch).find(|flag| {
        flag_word.strip_prefix("--") == Some(flag.name)
            || flag.letter.is_some_and(|letter| flag_word == format!("-{letter}"))
    });
    if let Some(flag) = valued {
        let choices = flag.choices.iter().filter(|choice| choice.starts_with(value));
        let proposals =
            choices.map(|choice| CompletionProposal { word: format!("{prefix}{choice}"), about: String::new() });
        return (proposals.collect(), ShellDirective::Files);
    }
    if last.starts_with('-') {
        return (flag_names(&flags, last), ShellDirective::Nothing);
    }
    let arguments = words::plain_positions(&found.words, &found.known()).len();
    match found.command() {
        Command { body: Body::Group(_), .. } if arguments == 0 => {
            let children = found.command().children().filter(|command| command.name.starts_with(last));
            let proposals =
                children.map(|command| CompletionProposal { word: command.name.into(), about: command.short.into() });
            (proposals.collect(), ShellDirective::Nothing)
        }
        Command { name: "completion", .. } if arguments == 0 => {
            let shells = SCRIPTS.iter().map(|(shell, _)| *shell).filter(|shell| shell.starts_with(last));
            (
                shells.map(|shell| CompletionProposal { word: shell.into(), about: String::new() }).collect(),
                ShellDirective::Nothing,
            )
        }
        Command { name: "help", .. } => proposals(root, found.words, last),
        _ => (Vec::new(), ShellDirective::Files),
    }
}

fn all_flags<A>(found: &CommandMatch<A>) -> Vec<&'static Definition> {
    let shared = found.path.iter().flat_map(|command| command.shared_flags);
    let mut flags: Vec<_> = found.command().flags.iter().chain(shared).copied().chain([&HELP]).collect();
    flags.sort_by_key(|flag| flag.name);
    flags
}

fn flag_names(flags: &[&'static Definition], last: &str) -> Vec<CompletionProposal> {
    let named = flags.iter().map(|flag| (format!("--{}", flag.name), flag.help));
    let matching = named.filter(|(name, _)| name.starts_with(last));
    matching.map(|(word, about)| CompletionProposal { word, about: about.into() }).collect()
}

/// The script for the shell that `arguments` names.
///
/// # Errors
/// The arguments are not the name of one known shell.
pub fn script(program: &str, arguments: &[Bytes]) -> Result<String, String> {
    let [shell] = arguments else { return Err(format!("accepts 1 arg(s), received {}", arguments.len())) };
    let shell = String::from_utf8_lossy(shell);
    let Some((_, script)) = SCRIPTS.iter().find(|(name, _)| *name == shell) else {
        return Err(format!("invalid argument {} for {}", Quoted(&shell), Quoted(&format!("{program} completion"))));
    };
    // A function's name may not contain every character that a program's name may.
    let function: String =
        program.chars().map(|letter| if letter.is_ascii_alphanumeric() { letter } else { '_' }).collect();
    Ok(script.replace("{program}", program).replace("{function}", &function).trim_start().to_owned())
}

/// The shells with their scripts.
const SCRIPTS: [(&str, &str); 5] =
    [("bash", BASH), ("zsh", ZSH), ("fish", FISH), ("elvish", ELVISH), ("powershell", POWERSHELL)];

/// bash splits words at `=` and `:`. The script joins them again, and removes the part up to the last of these
/// characters from each proposal.
const BASH: &str = r#"
# Completion of {program} for bash.
__{function}_complete() {
    local line=${COMP_LINE:0:COMP_POINT} words typed proposals last also
    read -r -a words <<< "$line"
    typed=${words[${#words[@]} - 1]}
    if [[ $line == *[[:space:]] ]]; then
        words+=("")
        typed=""
    fi
    proposals=$("${words[0]}" __completeNoDesc "${words[@]:1}" 2> /dev/null) || return
    also=${proposals##*:}
    proposals=${proposals%:*}
    COMPREPLY=()
    last=${typed%"${typed##*[=:]}"}
    while IFS= read -r word; do
        [[ -n $word ]] && COMPREPLY+=("${word#"$last"}")
    done <<< "$proposals"
    if [[ ${#COMPREPLY[@]} == 0 && $also == 0 ]]; then
        compopt -o default 2> /dev/null
    fi
}
complete -F __{function}_complete {program}
"#;

const ZSH: &str = r#"
#compdef {program}
# Completion of {program} for zsh.
_{function}() {
    local -a lines described
    local line word also
    lines=("${(@f)$("${words[1]}" __complete "${(@)words[2,CURRENT]}" 2> /dev/null)}")
    also=${lines[-1]#:}
    for line in "${(@)lines[1,-2]}"; do
        [[ -z $line ]] && continue
        word=${line%%$'\t'*}
        if [[ $line == *$'\t'* ]]; then
            described+=("${word//:/\\:}:${line#*$'\t'}")
        else
            described+=("${word//:/\\:}")
        fi
    done
    if (( ${#described} )); then
        _describe '{program}' described
    elif [[ $also == 0 ]]; then
        _files
    fi
}
# The file may be loaded by compinit or sourced.
if [[ ${funcstack[1]} == _{function} ]]; then
    _{function} "$@"
else
    compdef _{function} {program}
fi
"#;

const FISH: &str = r#"
# Completion of {program} for fish.
function __{function}_complete
    set -l words (commandline -opc) (commandline -ct)
    set -l lines ($words[1] __complete $words[2..-1] 2> /dev/null)
    if test (count $lines) -gt 1
        printf '%s\n' $lines[1..-2]
    else if test "$lines[-1]" = ":0"
        __fish_complete_path (commandline -ct)
    end
end
complete -c {program} -f -a '(__{function}_complete)'
"#;

const ELVISH: &str = r#"
# Completion of {program} for Elvish.
set edit:completion:arg-completer[{program}] = {|program @words|
    var @proposals also = ((external $program) __completeNoDesc $@words 2> /dev/null)
    if (and (eq $proposals []) (eq $also :0)) {
        edit:complete-filename $program $@words
    } else {
        put $@proposals
    }
}
"#;

/// Up to version 7.2, PowerShell drops an empty argument of a program, unless it is written as two quotes. If a
/// completer returns nothing, PowerShell proposes file names; an empty text prevents that.
const POWERSHELL: &str = r#"
# Completion of {program} for PowerShell.
Register-ArgumentCompleter -Native -CommandName '{program}' -ScriptBlock {
    param($typed, $line, $cursor)
    $words = @($line.CommandElements | Where-Object { $_.Extent.StartOffset -lt $cursor } | ForEach-Object { "$_" })
    $program = $words[0]
    $words = @($words | Select-Object -Skip 1)
    if ($typed -eq '') {
        $passesEmpty = $PSVersionTable.PSVersion -ge [version]'7.3' -and $PSNativeCommandArgumentPassing -ne 'Legacy'
        $words += if ($passesEmpty) { '' } else { '""' }
    }
    $lines = @(& $program __complete $words 2> $null)
    if ($lines.Count -gt 1) {
        $lines[0..($lines.Count - 2)] | ForEach-Object {
            $word, $about = $_ -split "`t", 2
            if (-not $about) { $about = $word }
            [System.Management.Automation.CompletionResult]::new($word, $word, 'ParameterValue', $about)
        }
    } elseif ($lines.Count -eq 1 -and $lines[0] -ne ':0') {
        ''
    }
}
"#;
