//! Checks X.509 certificate policies. etcd requests none, so they matter only if the chain itself
//! requires one.

use crate::certificate::{
    Certificate, INHIBIT_ANY_POLICY, POLICIES, POLICY_CONSTRAINTS, POLICY_EXTENSIONS,
    POLICY_MAPPINGS,
};
use crate::der::{INTEGER, SEQUENCE, only, values};

const ANY_POLICY: &[u8] = &[0x55, 0x1d, 0x20, 0x00];
const REQUIRE_EXPLICIT_POLICY: u8 = 0x80;

/// Returns false if a policy extension is malformed, or maps `anyPolicy`.
pub(crate) fn are_well_formed(certificate: &Certificate<'_>) -> bool {
    let is_valid = |id: &&[u8]| {
        let kind = if *id == INHIBIT_ANY_POLICY { INTEGER } else { SEQUENCE };
        certificate.extension(id).is_none_or(|value| only(kind, value).is_some())
    };
    let mut mapped = certificate.list(POLICY_MAPPINGS).flat_map(|pair| values(pair.content));
    POLICY_EXTENSIONS.iter().all(is_valid) && mapped.all(|policy| policy.content != ANY_POLICY)
}

/// Returns false if the chain requires an explicit policy and none of the leaf's policies is valid
/// for the entire chain.
///
/// This is stricter than RFC 5280: policy mappings are not followed, and a constraint applies to
/// the entire chain regardless of its skip count.
pub(crate) fn has_required_policy(chain: &[&Certificate<'_>]) -> bool {
    let requires = |it: &&Certificate<'_>| {
        it.list(POLICY_CONSTRAINTS).any(|constraint| constraint.kind == REQUIRE_EXPLICIT_POLICY)
    };
    if !chain.iter().any(requires) {
        return true;
    }
    let allows_any = chain.iter().all(|it| it.extension(INHIBIT_ANY_POLICY).is_none());
    let is_valid = |policy: &[u8]| {
        let covers =
            |listed: &[u8]| if listed == ANY_POLICY { allows_any } else { listed == policy };
        chain.iter().all(|certificate| policies(certificate).any(covers))
    };
    chain.iter().all(|it| it.extension(POLICY_MAPPINGS).is_none())
        && chain.iter().flat_map(|certificate| policies(certificate)).any(is_valid)
}

fn policies<'a>(certificate: &Certificate<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    certificate.list(POLICIES).filter_map(|policy| Some(values(policy.content).next()?.content))
}
