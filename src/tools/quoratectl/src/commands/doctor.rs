//! The command `doctor`: says what is wrong with a cluster. The work is in `crate::doctor`.

use std::time::Duration;

use quorate_command_line::flag::Flag;
use quorate_runtime::Rt;
use quorate_types::{Error, GoDuration, Quoted};

use crate::cli::{Command, Invocation, command};
use crate::client::{GrpcClient, with_runtime};
use crate::doctor::ask::Prober;
use crate::doctor::examine::examine;
use crate::doctor::finding::KINDS;
use crate::doctor::hashes::{self, Compared};
use crate::doctor::report::DoctorReport;
use crate::doctor::rules;
use crate::failure::{Exit, Failure};
use crate::layout::wants_json;
use crate::options::GlobalOptions;
use crate::screen::{print, say};

static HASHES: Flag<bool> =
    Flag::switch("hashes", "compare the data hashes of all members (unset: only of learners; =false: of none)");
static IGNORE: Flag<Vec<String>> =
    Flag::texts("ignore", "", "kinds of findings to omit from the report").choices(KINDS);
static SAMPLE: Flag<GoDuration> =
    Flag::duration("sample", "2s", "how long to measure database growth, replication lag and fsync latency");

/// The time for one hash, unless the user has set `--command-timeout`.
const HASH_LIMIT: Duration = Duration::from_secs(60);

/// A shorter sample would take the usual delay of a follower for lag.
const SAMPLE_MIN: Duration = Duration::from_millis(500);

/// `doctor`
pub static DOCTOR: Command = Command {
    long: "Checks the health of all members of a Quorate or etcd cluster, even after
quorum loss. It reports each problem with the commands to run next, and changes
nothing.

The exit status is 0 if no problem was found, 1 for a warning, and 2 for a
critical problem.
",
    flags: &[&HASHES.definition, &IGNORE.definition, &SAMPLE.definition],
    ..command("doctor", "[flags]", "Diagnoses the health of the cluster, and suggests what to do", run)
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    invocation.require_arguments(0, "doctor takes no arguments: name the members with --endpoints")?;
    let ignored = invocation.flag(&IGNORE);
    if let Some(unknown) = ignored.iter().find(|kind| !KINDS.contains(&kind.as_str())) {
        let nearest = KINDS.iter().min_by_key(|kind| strsim::levenshtein(kind, unknown)).expect("there are kinds");
        return Err(Failure::arguments(format!("there is no finding {}: the nearest is {nearest}", Quoted(unknown))));
    }
    let sample = invocation.flag(&SAMPLE).positive().filter(|sample| *sample >= SAMPLE_MIN);
    let sample = sample.ok_or_else(|| Failure::arguments("--sample must be at least 500ms"))?;
    let compared = match invocation.flag(&HASHES) {
        true => Compared::All,
        false if invocation.flags.has(&HASHES.definition) => Compared::Nothing,
        false => Compared::Learners,
    };
    let options = GlobalOptions::read(invocation)?;
    let is_json = wants_json(&options)?;
    let facts = with_runtime(async |rt| {
        let endpoints: Vec<String> = options.endpoints.iter().filter(|url| !url.is_empty()).cloned().collect();
        let prober = Prober { rt: &rt, options: &options, token: log_in(&rt, &options).await? };
        let mut facts = Box::pin(examine(&prober, &endpoints, sample)).await;
        let limit = if options.has_command_timeout { options.limits.command } else { HASH_LIMIT };
        Box::pin(hashes::compare(&prober, &mut facts, compared, limit)).await;
        Ok(facts)
    })?;
    let mut findings = rules::judge(&facts);
    findings.retain(|finding| !ignored.iter().any(|kind| kind == finding.kind));
    let report = DoctorReport { invocation, facts: &facts, findings: &findings };
    if is_json {
        say!("{}", report.json())
    } else {
        print(report.text().as_bytes())
    }
    match report.status() {
        (0, _) => Ok(()),
        (status, _) => Err(Failure::Printed(status)),
    }
}

/// The user's token. Wrong endpoints, files and passwords are errors. Other failures are not: a login needs a quorum, and
/// the examination does not.
async fn log_in(rt: &Rt, options: &GlobalOptions) -> Result<Option<String>, Failure> {
    let client = GrpcClient::without_login(rt, &options.endpoints, &options.security, &options.login, &options.limits)?;
    match client.first_login().await {
        Err(error) if error.is(Error::AuthFailed) => Err(Failure::from(error).with_exit(Exit::BadConnection)),
        _ => Ok(client.token()),
    }
}
