//! Checks X.509 name constraints by the rules of Go's `crypto/x509`.
//!
//! webpki does not support constraints on URIs (SPIFFE) or email addresses, and rejects DNS names
//! such as `*.etcd`. Alternative names and name constraints are therefore stripped from the
//! certificates that webpki sees, and checked here.
//!
//! If any constraint applies, a name that cannot be parsed is a violation.

use std::net::IpAddr;

use quoin_gocompat::{UrlParts, split_host_port};
use webpki::Error;

use crate::certificate::{ALTERNATIVE_NAMES, Certificate, NAME_CONSTRAINTS, POLICY_EXTENSIONS};
use crate::der::{DerValue, SEQUENCE, only, values};
use crate::policies;

/// DER tags of the name types that Go handles in alternative names and constraints.
const EMAIL: u8 = 0x81;
const DNS: u8 = 0x82;
const URI: u8 = 0x86;
const IP: u8 = 0x87;
const HANDLED: [u8; 4] = [EMAIL, DNS, URI, IP];

const PERMITTED: u8 = 0xa0;
const EXCLUDED: u8 = 0xa1;

/// Checks the extensions, name constraints and policies of a chain. `chain` runs from the leaf to
/// the last intermediate.
pub(crate) fn check(chain: &[&Certificate<'_>], root: &Certificate<'_>) -> Result<(), Error> {
    chain.iter().chain([&root]).try_for_each(|certificate| check_extensions(certificate))?;
    for (position, holder) in chain.iter().enumerate() {
        let issuers = chain[position + 1..].iter().chain([&root]);
        for issuer in issuers.filter(|issuer| issuer.extension(NAME_CONSTRAINTS).is_some()) {
            let mut names = holder.alternative_names().filter(|it| HANDLED.contains(&it.kind));
            if !names.all(|name| is_permitted(issuer, &name)) {
                return Err(Error::NameConstraintViolation);
            }
        }
    }
    let has_policy = policies::has_required_policy(chain);
    if has_policy { Ok(()) } else { Err(Error::UnsupportedCriticalExtension) }
}

/// Rejects a certificate with an extension that is malformed, or critical and not understood.
pub(crate) fn check_extensions(certificate: &Certificate<'_>) -> Result<(), Error> {
    let is_list = |id| certificate.extension(id).is_none_or(|it| only(SEQUENCE, it).is_some());
    let bases = || bases(certificate, PERMITTED).chain(bases(certificate, EXCLUDED));

    let is_name = |name: DerValue<'_>| match name.kind {
        EMAIL | DNS | URI => name.content.is_ascii(),
        IP => [4, 16].contains(&name.content.len()),
        _ => true,
    };
    let is_well_formed = is_list(ALTERNATIVE_NAMES)
        && is_list(NAME_CONSTRAINTS)
        && certificate.alternative_names().all(is_name)
        && certificate.extension(NAME_CONSTRAINTS).is_some() == bases().next().is_some()
        && bases().all(|base| is_valid_base(&base))
        && policies::are_well_formed(certificate);
    if !is_well_formed {
        return Err(Error::MalformedExtensions);
    }

    let is_handled = |name: DerValue<'_>| HANDLED.contains(&name.kind);
    let is_understood = |id: &[u8]| match id {
        ALTERNATIVE_NAMES => certificate.alternative_names().any(is_handled),
        NAME_CONSTRAINTS => bases().all(is_handled),
        // Key usage, basic constraints, CRL distribution points, extended key usage.
        [0x55, 0x1d, 15 | 19 | 31 | 37] => true,
        _ => POLICY_EXTENSIONS.contains(&id),
    };
    let is_understood = certificate.critical_extensions().all(is_understood);
    if is_understood { Ok(()) } else { Err(Error::UnsupportedCriticalExtension) }
}

/// Returns the base names of the issuer's permitted or excluded subtrees, as selected by `tag`.
fn bases<'a>(issuer: &Certificate<'a>, tag: u8) -> impl Iterator<Item = DerValue<'a>> + use<'a> {
    let subtrees = issuer.list(NAME_CONSTRAINTS).filter(move |subtrees| subtrees.kind == tag);
    subtrees.flat_map(|it| values(it.content)).filter_map(|it| values(it.content).next())
}

fn is_valid_base(base: &DerValue<'_>) -> bool {
    let text = String::from_utf8_lossy(base.content);
    match base.kind {
        IP => [8, 32].contains(&base.content.len()),
        EMAIL if text.contains('@') => mailbox(&text).is_some(),
        EMAIL | DNS | URI => text.is_empty() || is_domain(text.strip_prefix('.').unwrap_or(&text)),
        _ => true,
    }
}

fn is_permitted(issuer: &Certificate<'_>, name: &DerValue<'_>) -> bool {
    let text = String::from_utf8_lossy(name.content);
    let domain = match name.kind {
        EMAIL => mailbox(&text).map(|(_, domain)| domain),
        URI => host_of(&text),
        DNS => Some(&*text).filter(|name| is_domain(name)),
        _ => Some(""),
    };
    let Some(domain) = domain else { return false };

    let matches = |base: &DerValue<'_>, is_excluded: bool| {
        let base_text = String::from_utf8_lossy(base.content);
        match (name.kind, base_text.split_once('@')) {
            (IP, _) => {
                let ipv4 = name.content.strip_prefix(b"\0\0\0\0\0\0\0\0\0\0\xff\xff");
                is_in_network(name.content, base.content)
                    || is_excluded && ipv4.is_some_and(|it| is_in_network(it, base.content))
            }
            (EMAIL, Some((local, base))) => {
                text.split('@').next() == Some(local) && domain.eq_ignore_ascii_case(base)
            }
            _ => is_in(domain, &base_text) || is_excluded && may_cover(domain, &base_text),
        }
    };

    let of_kind = |tag| bases(issuer, tag).filter(|base| base.kind == name.kind);
    (of_kind(PERMITTED).next().is_none() || of_kind(PERMITTED).any(|base| matches(&base, false)))
        && !of_kind(EXCLUDED).any(|base| matches(&base, true))
}

fn is_domain(name: &str) -> bool {
    name.split('.').all(|label| !label.is_empty() && label.bytes().all(|it| it.is_ascii_graphic()))
}

/// Splits an email address. Quoted local parts are not supported.
fn mailbox(address: &str) -> Option<(&str, &str)> {
    let (local, domain) = address.split_once('@')?;
    let is_plain = is_domain(local) && !local.contains(|c| "\"(),:;<>[\\]".contains(c));
    (is_plain && is_domain(domain) && !domain.contains('@')).then_some((local, domain))
}

/// Returns the host of `scheme://[user@]host[:port]`, if it is a plain name.
fn host_of(uri: &str) -> Option<&str> {
    let url = UrlParts::parse(uri).ok()?;
    let host = split_host_port(url.authority).map_or(url.authority, |(host, _)| host);

    let is_plain = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let is_valid = !url.scheme.is_empty() && is_plain;
    (is_valid && is_domain(host) && host.parse::<IpAddr>().is_err()).then_some(host)
}

/// Returns whether `domain` is `base` or one of its subdomains. A base with a leading dot matches
/// only subdomains.
fn is_in(domain: &str, base: &str) -> bool {
    let (domain, base) = (domain.to_ascii_lowercase(), base.to_ascii_lowercase());
    let is_whole = |rest: &str| rest.is_empty() || rest.ends_with('.') || base.starts_with('.');
    base.is_empty() || domain.strip_suffix(&base).is_some_and(is_whole)
}

/// Returns whether `domain` is a wildcard name that also covers the host `base`.
fn may_cover(domain: &str, base: &str) -> bool {
    let parents = domain.split_once('.').zip(base.split_once('.'));
    domain.starts_with('*') && parents.is_some_and(|(a, b)| a.1.eq_ignore_ascii_case(b.1))
}

/// Returns whether `address` is in `network`, which is an address followed by its mask.
fn is_in_network(address: &[u8], network: &[u8]) -> bool {
    let (prefix, mask) = network.split_at(network.len() / 2);
    address.len() == prefix.len()
        && address.iter().zip(prefix).zip(mask).all(|((a, b), mask)| a & mask == b & mask)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uri_constraint_matches_host() {
        let matches = |uri: &str, base: &str| host_of(uri).is_some_and(|host| is_in(host, base));
        assert!(matches("spiffe://A.test/x", "a.test"));
        assert!(matches("https://u@b.a.test:1", ".a.test"));
        for uri in [
            "spiffe://ba.test",
            "spiffe://a.test@b.test",
            "spiffe://b/a.test",
            "urn:a.test",
            "urn:evil://a.test",
            "//b.test/x://a.test",
            "spiffe://a.test:b.test/x",
            "spiffe://x..a.test",
            "spiffe://a.test/%zz",
            "spiffe://[a.test]:1",
            "//a.test",
        ] {
            assert!(!matches(uri, "a.test"), "{uri}");
        }
        assert!(!matches("spiffe://a.test", ".a.test") && !matches("spiffe://10.0.0.1", ""));
        assert!(!matches("spiffe:/x", "") && !matches("spiffe://[::1]:1", ""));
    }
}
