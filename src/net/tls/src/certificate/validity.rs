//! When certificates end: those in files, and the one that a server shows.

use quorate_runtime::Rt;
use quorate_runtime::clock::WallTime;

use crate::certificate::Certificate;
use crate::{files, identity};

/// A certificate never ends soon while it has this many seconds left.
const SOON_SECS: i64 = 30 * 86_400;

/// The period in which a certificate is valid, in seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The common name of its subject, which may be empty.
    pub common_name: String,
    /// Its first second.
    pub not_before: i64,
    /// Its last second.
    pub not_after: i64,
}

impl Validity {
    pub(crate) fn of(certificate: &Certificate<'_>) -> Self {
        let period = certificate.fields.validity();
        let (not_before, not_after) = (period.not_before.timestamp(), period.not_after.timestamp());
        Self { common_name: certificate.common_name(), not_before, not_after }
    }

    /// The certificate that ends first in a file with a certificate and its chain. Blocks on the disk.
    ///
    /// # Errors
    /// The text names the file and the reason.
    pub fn of_chain(rt: &Rt, cert_file: &str) -> Result<Self, String> {
        let chain = read(rt, cert_file)?;
        let all = chain.iter().flat_map(|der| Certificate::parse(der)).map(|certificate| Self::of(&certificate));
        Ok(all.min_by_key(|validity| validity.not_after).expect("a file that was read has a certificate"))
    }

    /// The authority in `ca_file` on which the chain in `cert_file` depends. If there is none, or no such chain, the
    /// one that ends last: a file often keeps authorities that are no longer in use. Blocks on the disk.
    ///
    /// # Errors
    /// The text names the file and the reason.
    pub fn of_authority(rt: &Rt, ca_file: &str, cert_file: &str) -> Result<Self, String> {
        let (trusted, chain) = (read(rt, ca_file)?, read(rt, cert_file).unwrap_or_default());
        let chain: Vec<_> = chain.iter().flat_map(|der| Certificate::parse(der)).collect();
        let rank = |authority: Certificate<'_>| {
            let subject = authority.fields.subject().as_raw();
            (chain.iter().any(|issued| issued.fields.issuer().as_raw() == subject), Self::of(&authority))
        };
        let all = trusted.iter().flat_map(|der| Certificate::parse(der)).map(rank);
        let best = all.max_by_key(|(is_issuer, validity)| (*is_issuer, validity.not_after));
        Ok(best.expect("a file that was read has a certificate").1)
    }

    /// The seconds until it ends; negative once it has ended.
    pub fn secs_left(&self, now: WallTime) -> i64 {
        self.not_after.saturating_sub(now.unix_secs().cast_signed())
    }

    /// True if less than 30 days are left, and less than a fifth of its period. So a short-lived certificate that is
    /// renewed in time never ends soon.
    pub fn ends_soon(&self, now: WallTime) -> bool {
        self.secs_left(now) < SOON_SECS.min(self.not_after.saturating_sub(self.not_before) / 5)
    }
}

fn read(rt: &Rt, path: &str) -> Result<Vec<rustls::pki_types::CertificateDer<'static>>, String> {
    identity::certificates(&files::read(rt, path.as_ref())?).map_err(|error| format!("{path}: {error}"))
}

#[cfg(test)]
mod tests {
    use quorate_runtime_tokio::TokioRuntime;

    use super::*;
    use crate::testing::{Authority, TestSubject, YEAR, write_file};

    #[test]
    fn a_certificate_ends_soon_in_its_last_30_days_or_its_last_fifth() {
        let ends_soon = |days: i64, left: i64| {
            let validity = Validity { common_name: String::new(), not_before: 0, not_after: days * 86_400 };
            validity.ends_soon(WallTime::from_unix_nanos((days - left) as u64 * 86_400_000_000_000))
        };
        assert_eq!([31, 29, -1].map(|left| ends_soon(365, left)), [false, true, true]);
        assert_eq!([29, 19, 17].map(|left| ends_soon(90, left)), [false, false, true]);
    }

    #[test]
    fn the_authority_that_counts_is_the_issuer() {
        let authority = |name: &str, years: u64| {
            Authority::self_signed(TestSubject::named(name).ca(None).valid_between(YEAR, years * YEAR))
        };
        let all = [authority("old", 2), authority("used", 60), authority("next", 70)];
        let leaf = all[1].issue(TestSubject::named("leaf").valid_between(YEAR, 65 * YEAR)).certificate_pem();
        let dir = tempfile::tempdir().unwrap();
        let [ca, chain] = ["ca", "chain"].map(|name| dir.path().join(name).to_str().unwrap().to_owned());
        write_file(&ca, all.iter().map(|it| it.issued().certificate_pem()).collect::<String>().as_bytes());
        write_file(&chain, (leaf + &all[1].issued().certificate_pem()).as_bytes());
        let found = TokioRuntime::run(1, |rt| async move {
            [
                Validity::of_authority(&rt, &ca, &chain),
                Validity::of_authority(&rt, &ca, ""),
                Validity::of_chain(&rt, &chain),
            ]
        });
        assert_eq!(found.map(|validity| validity.unwrap().common_name), ["used", "next", "used"]);
    }
}
