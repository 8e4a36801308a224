//! The constraints of a certificate chain that Go enforces and webpki cannot: name constraints on
//! URIs (SPIFFE) and email addresses, and required policies.

use webpki::Error;

use crate::certificate::Certificate;
use crate::der::values;

/// The tags of these names, in alternative names and in constraints.
pub(crate) const EMAIL: u8 = 0x81;
pub(crate) const URI: u8 = 0x86;

const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 0x1e];
const PERMITTED: u8 = 0xa0;
const EXCLUDED: u8 = 0xa1;

const POLICIES: &[u8] = &[0x55, 0x1d, 0x20];
const POLICY_MAPPINGS: &[u8] = &[0x55, 0x1d, 0x21];
const POLICY_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 0x24];
const INHIBIT_ANY_POLICY: &[u8] = &[0x55, 0x1d, 0x36];
/// The extensions about policies, which webpki rejects if they are critical.
pub(crate) const POLICY_EXTENSIONS: [&[u8]; 4] =
    [POLICIES, POLICY_MAPPINGS, POLICY_CONSTRAINTS, INHIBIT_ANY_POLICY];
const ANY_POLICY: &[u8] = &[0x55, 0x1d, 0x20, 0x00];
const REQUIRE_EXPLICIT_POLICY: u8 = 0x80;

/// Checks a chain, given from the leaf to the last intermediate, and its root.
pub(crate) fn check(chain: &[&Certificate<'_>], root: &Certificate<'_>) -> Result<(), Error> {
    for (position, holder) in chain.iter().enumerate() {
        for issuer in chain[position + 1..].iter().chain([&root]) {
            let mut names = holder.alternative_names().filter(|it| [EMAIL, URI].contains(&it.kind));
            if !names.all(|name| is_permitted(issuer, name.kind, name.content)) {
                return Err(Error::NameConstraintViolation);
            }
        }
    }
    if has_required_policy(chain) { Ok(()) } else { Err(Error::UnsupportedCriticalExtension) }
}

fn is_permitted(issuer: &Certificate<'_>, kind: u8, name: &[u8]) -> bool {
    let constraints = |tag: u8| -> Vec<String> {
        let subtrees = issuer.list(NAME_CONSTRAINTS).filter(|subtrees| subtrees.kind == tag);
        let bases = subtrees.flat_map(|it| values(it.content)).flat_map(|it| values(it.content));
        bases.filter(|base| base.kind == kind).map(|base| lowercase(base.content)).collect()
    };
    let (permitted, excluded, name) =
        (constraints(PERMITTED), constraints(EXCLUDED), lowercase(name));
    let domain = if kind == URI { host_of(&name) } else { name.rsplit_once('@').map(|it| it.1) };
    let Some(domain) = domain else { return permitted.is_empty() && excluded.is_empty() };
    let matches =
        |base: &String| if base.contains('@') { *base == name } else { is_in(domain, base) };
    (permitted.is_empty() || permitted.iter().any(matches)) && !excluded.iter().any(matches)
}

fn lowercase(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).to_ascii_lowercase()
}

/// Returns the host of a URI, if it is a plain name. No constraint can match any other host.
fn host_of(uri: &str) -> Option<&str> {
    let authority = uri.split_once("://")?.1.split(['/', '?', '#']).next()?;
    let host = authority.rsplit('@').next()?.split(':').next()?;
    let is_plain = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let is_name = host.contains(|c: char| c.is_ascii_alphabetic()) && !host.ends_with('.');
    (is_plain && is_name).then_some(host)
}

/// Whether a domain is `base` or below it. A base with a leading dot matches only what is below it.
fn is_in(domain: &str, base: &str) -> bool {
    let is_whole = |rest: &str| rest.is_empty() || rest.ends_with('.') || base.starts_with('.');
    base.is_empty() || domain.strip_suffix(base).is_some_and(is_whole)
}

/// Returns false if the chain requires a policy, and no policy of the leaf is valid for all of it.
///
/// This is stricter than RFC 5280: it follows no mappings, and a constraint applies to the whole
/// chain whatever its count is.
fn has_required_policy(chain: &[&Certificate<'_>]) -> bool {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uri_matches_by_its_host() {
        let matches = |uri: &str, base: &str| host_of(uri).is_some_and(|host| is_in(host, base));
        assert!(
            matches("spiffe://a.test/x", "a.test") && matches("https://u@b.a.test:1", ".a.test")
        );
        for uri in ["spiffe://ba.test", "spiffe://a.test@b.test", "spiffe://b/a.test", "urn:a.test"]
        {
            assert!(!matches(uri, "a.test"), "{uri}");
        }
        assert!(!matches("spiffe://a.test", ".a.test") && !matches("spiffe://10.0.0.1", ""));
    }
}
