//! Certificate policies: an authority may demand that it and all certificates below it have a policy in common.
//!
//! The rules are those of RFC 5280 (section 6.1), as in Go, with one exception: the policies of one authority are not
//! translated to those of another one (policy mappings). So a chain is refused if it needs such a translation.

use std::collections::BTreeSet;

use x509_parser::extensions::ParsedExtension;

use crate::certificate::Certificate;

/// The policy that stands for all of them (2.5.29.32.0).
const ANY_POLICY: &[u8] = &[0x55, 0x1d, 0x20, 0];

/// The policies that are common to all certificates checked so far, from the top of the chain.
struct CommonPolicies<'a> {
    names: BTreeSet<&'a [u8]>,
    has_any: bool,
}

impl<'a> CommonPolicies<'a> {
    fn is_empty(&self) -> bool {
        self.names.is_empty() && !self.has_any
    }

    /// Intersects the common policies with the `policies` of the next certificate. `any_counts` says whether that
    /// certificate may still use `ANY_POLICY`.
    fn limit(&mut self, policies: &BTreeSet<&'a [u8]>, any_counts: bool) {
        let has_any = policies.contains(ANY_POLICY) && any_counts;
        let known = |name: &&[u8]| *name != ANY_POLICY && (self.has_any || self.names.contains(name));
        let mut names: BTreeSet<&[u8]> = policies.iter().copied().filter(known).collect();
        if has_any {
            names.append(&mut self.names);
        }
        *self = Self { names, has_any: self.has_any && has_any };
    }
}

/// True if the certificates have a common policy, or if none is demanded. The first certificate is the peer's. The last
/// one is the trusted certificate, whose policy extensions are ignored.
pub fn have_common_policy(chain: &[&Certificate<'_>]) -> bool {
    let Some((_trusted, others)) = chain.split_last() else { return true };
    // Two countdowns of certificates: until a common policy is needed, and until `ANY_POLICY` no longer counts.
    let (mut needed_after, mut any_ends_after) = (chain.len() as u32, chain.len() as u32);
    let mut common = CommonPolicies { names: BTreeSet::new(), has_any: true };
    for (place, certificate) in others.iter().enumerate().rev() {
        let is_peers = place == 0;
        let is_self_issued = certificate.fields.issuer().as_raw() == certificate.fields.subject().as_raw();
        let mut policies = BTreeSet::new();
        let (mut needed_from, mut any_ends_from) = (u32::MAX, u32::MAX);
        for extension in certificate.fields.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::CertificatePolicies(all) => {
                    policies.extend(all.iter().map(|policy| policy.policy_id.as_bytes()));
                }
                ParsedExtension::PolicyConstraints(constraints) => {
                    needed_from = constraints.require_explicit_policy.unwrap_or(u32::MAX);
                }
                ParsedExtension::InhibitAnyPolicy(inhibit) => any_ends_from = inhibit.skip_certs,
                _ => {}
            }
        }
        common.limit(&policies, any_ends_after > 0 || (!is_peers && is_self_issued));
        if is_peers {
            needed_after = if needed_from == 0 { 0 } else { needed_after.saturating_sub(1) };
            continue;
        }
        for extension in certificate.fields.extensions() {
            if let ParsedExtension::PolicyMappings(all) = extension.parsed_extension() {
                all.mappings.iter().for_each(|mapping| {
                    common.names.remove(mapping.issuer_domain_policy.as_bytes());
                });
            }
        }
        if !is_self_issued {
            needed_after = needed_after.saturating_sub(1);
            any_ends_after = any_ends_after.saturating_sub(1);
        }
        needed_after = needed_after.min(needed_from);
        any_ends_after = any_ends_after.min(any_ends_from);
    }
    needed_after > 0 || !common.is_empty()
}
