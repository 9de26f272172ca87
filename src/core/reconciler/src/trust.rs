//! Decides whether a process may join, fetch the state, or promote itself while authentication is on.
//!
//! The process needs a certificate that the peer port has verified, or a proof that it knows the members' secret. That
//! secret is the content of `--peer-secret-file`, or else root's password in the desired state.

use quorate_member::DesiredState;
use quorate_member::MemberConfig;
use sha2::{Digest as _, Sha256};

use super::wire::Refusal;
use crate::parts::Parts;

/// What a process without a credential is told.
pub const NO_CREDENTIAL: &str = "permission denied: authentication is on, so self-healing needs a peer credential. Use \
    https with --peer-client-cert-auth, or give all members the same --peer-secret-file, or the same password of root in \
    the desired state";

/// The proof for a request to `url`, if this member has a secret. The receiver cannot use it at another member.
fn proof(config: &MemberConfig, desired: Option<&DesiredState>, url: &str) -> Option<u128> {
    let secret = config.peer_secret.as_ref().map(|secret| &secret.0).or_else(|| desired?.passwords.get("root"))?;
    let digest = Sha256::new().chain_update(url).chain_update([0]).chain_update(secret).finalize();
    Some(u128::from_be_bytes(digest[..16].try_into().expect("sixteen bytes")))
}

/// The proof that a running member sends to the member at `url`.
pub fn proof_of_running(parts: &Parts, url: &str) -> Option<u128> {
    proof(&parts.core.config, parts.desired.borrow().as_ref(), url)
}

/// The proof that a starting member sends to the process at `url`.
pub fn proof_of_starting(config: &MemberConfig, desired: Option<&DesiredState>, url: &str) -> Option<u128> {
    // A starting member also asks each process that has called it. A proof would help a stranger to guess a password.
    let is_listed = config.initial_cluster.iter().flat_map(|(_, urls)| urls).any(|listed| listed == url);
    proof(config, desired.filter(|_| is_listed), url)
}

fn needs_proof(parts: &Parts) -> bool {
    let core = &parts.core;
    core.reader.auth().is_enabled() && !core.config.has_verified_peers
}

/// True if this member has no credential, and its peers want one.
pub fn lacks_credential(parts: &Parts) -> bool {
    needs_proof(parts) && proof_of_running(parts, "").is_none()
}

/// Refuses a request with the proof `shown`, unless its sender is trusted. A member that lags may not know yet that
/// authentication is on, so call it again after catching up.
pub fn check(parts: &Parts, shown: Option<u128>) -> Result<(), Refusal> {
    if !needs_proof(parts) {
        return Ok(());
    }
    let (core, view) = (&parts.core, parts.core.reader.view());
    let known = view.members().iter().filter(|member| member.id == core.own).flat_map(|member| &member.peer_urls);
    let listed = core.config.initial_cluster.iter().filter(|(name, _)| *name == core.config.name);
    let mut own_urls = known.chain(listed.flat_map(|(_, urls)| urls)).chain(&core.config.advertise_peer_urls);
    match shown.is_some() && own_urls.any(|url| proof_of_running(parts, url) == shown) {
        true => Ok(()),
        // A platform may still be handing out a new password.
        false => Err(Refusal::NotNow(NO_CREDENTIAL.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_member::PeerSecret;

    #[test]
    fn a_proof_is_for_one_member_and_a_caller_gets_none_of_a_password() {
        let mut config = MemberConfig::single("a", "a".as_ref(), "http://a:2380", "http://a:2379");
        let mut desired = DesiredState::default();
        desired.passwords.insert("root".to_owned(), "weak".to_owned());
        assert!(proof_of_starting(&config, Some(&desired), "http://a:2380").is_some());
        assert_eq!(proof_of_starting(&config, Some(&desired), "http://caller:2380"), None);

        config.peer_secret = Some(PeerSecret("canary".to_owned()));
        let proofs = ["http://a:2380", "http://caller:2380"].map(|url| proof_of_starting(&config, None, url).unwrap());
        assert_ne!(proofs[0], proofs[1]);
        assert!(!format!("{config:?}").contains("canary"));
    }
}
