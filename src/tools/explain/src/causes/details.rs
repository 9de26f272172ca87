//! The names and dates in the text of an error, and what an operator does about that error.

use super::Cause;

/// etcd before 3.5 writes this, with `host:port`, when it stops trying a name.
pub const GAVE_UP_NAME: &str = "could not resolve host ";

/// What the text of an error states.
pub struct Detail {
    pub cause: Cause,
    /// A sentence.
    pub what: String,
    pub advice: String,
}

fn detail(cause: Cause, what: impl Into<String>, advice: impl Into<String>) -> Option<Detail> {
    Some(Detail { cause, what: what.into(), advice: advice.into() })
}

/// The word that follows `words` in `text`.
fn word_after<'a>(text: &'a str, words: &str) -> Option<&'a str> {
    let word = text.split_once(words)?.1.split([' ', ',', ')', ';', '"']).find(|word| !word.is_empty())?;
    Some(word.trim_end_matches([':', '.']))
}

/// The cause that the text of an error states, whichever message has it.
pub fn stated(text: &str) -> Option<Detail> {
    [flag, past, certificate, name, resource, machine].into_iter().find_map(|read| read(text))
}

/// The errors of Go's parser of flags.
fn flag(text: &str) -> Option<Detail> {
    if let Some(flag) = word_after(text, "flag provided but not defined: ").map(|flag| flag.trim_start_matches('-')) {
        let advice = format!(
            "Take --{flag} out of its command line, or give it the name that --help has now, and start the member. \
             Or go back to the release before. Leave the data as they are."
        );
        return detail(Cause::BadConfiguration, format!("This release has no flag --{flag}."), advice);
    }
    let boolean = || word_after(text.strip_prefix("invalid boolean value ")?, " for -");
    let flag = word_after(text, " for flag -").or_else(boolean).or_else(|| word_after(text, "needs an argument: -"))?;
    let advice = format!("Correct the value of --{flag}, and start the member. Leave the data as they are.");
    detail(Cause::BadConfiguration, format!("--{flag} has no valid value."), advice)
}

/// A start that does not fit what the data directory remembers.
fn past(text: &str) -> Option<Detail> {
    let (what, advice) = if text.contains("lower than determined cluster version") {
        ("Its release is older than the cluster's.", "Start it with the release that it had before.")
    } else if text.contains("not a member of the etcd cluster") {
        let advice = "Give the machine its old name and address, or correct the peer URL with `member update`.";
        ("The cluster knows it under another name or address.", advice)
    } else if ["disallowed v2 WAL", "custom content in v2store", "illegal v2store"].iter().any(|v2| text.contains(v2)) {
        let advice = "Start it with 3.5 again, and leave its files as they are. Before the next try, run `etcdutl check \
                      v2store`, and follow the part about v2 in etcd's guide for the upgrade to 3.6.";
        ("Its data have records of the v2 API, which this release refuses.", advice)
    } else {
        return None;
    };
    detail(Cause::BadConfiguration, what, advice)
}

pub fn name(text: &str) -> Option<Detail> {
    let host = word_after(text, "lookup ").filter(|_| !text.contains("lookup address"));
    let host = host.or_else(|| Some(word_after(text, GAVE_UP_NAME)?.rsplit_once(':')?.0));
    if host.is_none() && !["failed to resolve", "failed resolving", "lookup address"].iter().any(|w| text.contains(w)) {
        return None;
    }
    let server = host.and_then(|host| word_after(text, &format!("{host} on ")));
    let (name, server) = (host.unwrap_or("in the peer URL"), server.map_or(String::new(), |at| format!(" {at}")));
    let is_silent = ["timeout", "unreachable", "refused", "misbehaving"].iter().any(|word| text.contains(word));
    if is_silent && !text.contains("no such host") {
        let what = format!("The name {name} does not resolve: the DNS server{server} gives no response.");
        let hosts = "Entries in /etc/hosts make the members independent of it.";
        return detail(
            Cause::UnresolvedName,
            what,
            format!("Check the DNS server{server}, and the way to it. {hosts}"),
        );
    }
    let advice = format!(
        "Look up the name {name} where the member runs, and correct the DNS or the URL. In Kubernetes, check that \
         the pod runs, and that its headless service has publishNotReadyAddresses: true."
    );
    detail(Cause::UnresolvedName, format!("The name {name} does not resolve."), advice)
}

pub fn certificate(text: &str) -> Option<Detail> {
    const RENEW: &str = "Renew that certificate (with kubeadm: `kubeadm certs check-expiration`, `kubeadm certs renew`), \
                         and restart the program that presents it. Check the date of its CA too.";
    const NAMES: &str = "Issue the certificate again with that name or address, or correct the URL.";
    let has = |words: &[&str]| words.iter().any(|word| text.contains(word));
    let (what, advice) = if let Some(date) = word_after(text, " is after ") {
        (format!("A certificate expired on {date}."), RENEW)
    } else if let Some(date) = word_after(text, " is before ") {
        (format!("A certificate is valid only from {date} on."), "Correct the clock of this machine, or of the issuer.")
    } else if has(&["certificate has expired", "expired certificate", "certificate expired", "CertificateExpired"]) {
        ("A certificate has expired, or is not valid yet.".to_owned(), RENEW)
    } else if has(&["insecure algorithm"]) {
        ("A certificate is signed with an algorithm that is refused.".to_owned(), "Issue it again with SHA-256.")
    } else if has(&["unknown certificate authority"]) {
        // This alert stands for any chain that cannot be built.
        let advice = "The other side's log has the reason. Usually it does not trust the CA: compare the issuer with \
                      --trusted-ca-file and --peer-trusted-ca-file on both sides.";
        ("The other side could not verify a certificate's chain.".to_owned(), advice)
    } else if has(&["unknown authority", "UnknownIssuer"]) {
        let advice = "Compare its issuer with --trusted-ca-file and --peer-trusted-ca-file on both sides.";
        ("A certificate is from a CA that the other side does not trust.".to_owned(), advice)
    } else if let Some(name) = word_after(text, ", not ").filter(|_| has(&["certificate is valid for"])) {
        (format!("A certificate lacks the name {name}."), NAMES)
    } else if let Some(name) = word_after(text, "cannot validate certificate for ") {
        (format!("A certificate lacks the address {name}."), NAMES)
    } else if has(&["does not match any"]) {
        let address = word_after(text, "tls: ").unwrap_or("of its member");
        let advice = "Issue the certificate again with that address, or make one of its names resolve to it. If it has \
                      the address already, try a newer release: early ones of etcd 3.2 refuse it all the same.";
        (format!("No name in a certificate matches the address {address}."), advice)
    } else if has(&["rejected connection"]) && has(&["no such file", "permission denied"]) {
        ("A certificate or its key cannot be read.".to_owned(), "Put the file back: it is read at each handshake.")
    } else if has(&["private key does not match"]) {
        (
            "A certificate and its private key do not match.".to_owned(),
            "Install the key that belongs to the certificate.",
        )
    } else if has(&["failed to parse private key"]) {
        let advice = "Install the key in the PEM format, and without a passphrase.";
        return detail(Cause::BadConfiguration, "A private key cannot be parsed.", advice);
    } else if has(&["unsupported versions", "protocol version not supported"]) {
        let advice = "Compare --tls-min-version and --tls-max-version with the versions that the other side has.";
        ("The two sides have no version of TLS in common.".to_owned(), advice)
    } else if has(&["client certificate authentication failed"]) {
        let advice = "Compare its names with --peer-cert-allowed-cn and the --*-cert-allowed-hostname flags.";
        ("A certificate has a name that is not allowed.".to_owned(), advice)
    } else if has(&["incompatible key usage"]) {
        let advice = "Issue it again with both usages, server auth and client auth.";
        ("A certificate may not be used for this side of a connection.".to_owned(), advice)
    } else if has(&["not look like a TLS", "oversized record", "HTTP response to HTTPS", "malformed HTTP response"]) {
        let advice = "Use the same scheme in the URLs of clients, probes and peers (`member list`) as in --listen-client-urls \
                      and --listen-peer-urls.";
        ("One side speaks http, and the other https.".to_owned(), advice)
    } else {
        return None;
    };
    detail(Cause::TlsFailure, what, advice)
}

fn resource(text: &str) -> Option<Detail> {
    if text.contains("too many open files") {
        return detail(Cause::FileLimit, "It has too many open files.", Cause::FileLimit.advice());
    }
    ["file already locked", "cannot lock data directory", "another process"].iter().find(|it| text.contains(**it))?;
    detail(Cause::BlockedStart, "Another process holds the lock of its data.", Cause::BlockedStart.advice())
}

/// An address or a path that the machine refuses.
fn machine(text: &str) -> Option<Detail> {
    let (error, advice) = [
        (
            ": bind: permission denied",
            "A port below 1024 needs the capability CAP_NET_BIND_SERVICE. Check SELinux too.",
        ),
        (
            ": bind: address already in use",
            "Find the process that listens there (`ss -ltnp`), often another etcd, and stop it.",
        ),
        (
            ": bind: cannot assign requested address",
            "This machine does not have that address: bring it up, or correct the --listen-… URL.",
        ),
        (
            ": permission denied",
            "Give it to the user that runs the member (owner, mode, SELinux; fsGroup in Kubernetes).",
        ),
        (": no such file or directory", "Check that path, and that its volume is mounted."),
    ]
    .into_iter()
    .find(|(error, _)| text.contains(error))?;
    let place = text.split_once(error)?.0.rsplit(' ').next()?;
    let what = format!("It cannot use {place}: {}.", error.rsplit(": ").next()?);
    detail(Cause::BadConfiguration, what, advice)
}
