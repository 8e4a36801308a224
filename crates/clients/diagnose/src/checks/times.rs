//! Checks for clock skew and certificate expiry.

use time::OffsetDateTime;
use time::macros::format_description;

use crate::english::list;
use crate::{CertificateValidity, ClockOffset, Finding, FindingKind, Observed};

/// The clock skew, in seconds, that triggers a finding. Servers report time in whole seconds.
const CLOCK_DIFFERENCE_S: f64 = 2.0;
/// A certificate is reported if it expires within this many days.
const CERTIFICATE_DAYS: u64 = 14;
const DAY_S: u64 = 24 * 3600;

/// Reports clock skew that exceeds the measurement uncertainty.
pub(super) fn clocks(observed: &Observed) -> Vec<Finding> {
    let reported = observed.members.iter().filter_map(|it| Some((it.title(), it.clock?)));
    let mut clocks: Vec<(String, ClockOffset)> = reported.collect();
    // Compare a single member with the local clock. With several members, only the skew between
    // them matters.
    if clocks.len() == 1 {
        clocks.push(("this host".to_owned(), ClockOffset { low_s: 0.0, high_s: 0.0 }));
    }

    let last = clocks.iter().max_by(|a, b| a.1.low_s.total_cmp(&b.1.low_s));
    let first = clocks.iter().min_by(|a, b| a.1.high_s.total_cmp(&b.1.high_s));
    let (Some((ahead, last)), Some((behind, first))) = (last, first) else { return Vec::new() };
    let difference = last.low_s - first.high_s;
    if difference < CLOCK_DIFFERENCE_S {
        return Vec::new();
    }

    let why = vec![format!("the clock of {ahead} is at least {difference:.0} s ahead of {behind}")];
    vec![
        Finding::new(FindingKind::ClockSkew, "the hosts' clocks are not synchronized", why)
            .fix("timedatectl", "on each host: shows whether the clock is synchronized")
            .fix("systemctl restart chrony", "or whichever time service the host uses"),
    ]
}

/// Reports certificates that have expired or will expire soon.
pub(super) fn certificates(observed: &Observed) -> Vec<Finding> {
    let now = observed.time.max(0.0) as u64;
    let shown = observed.members.iter().flat_map(|member| &member.certificates);
    let shown = || shown.clone().chain(&observed.certificates);
    let expired: Vec<&CertificateValidity> = shown().filter(|it| it.ends <= now).collect();
    let expiring = shown().filter(|it| it.ends > now && it.ends - now < CERTIFICATE_DAYS * DAY_S);
    let expiring: Vec<&CertificateValidity> = expiring.collect();
    let found = [
        (
            FindingKind::CertificateExpired,
            "a certificate has expired and is no longer trusted",
            expired,
        ),
        (FindingKind::CertificateEnding, "a certificate expires soon", expiring),
    ];
    let found = found.into_iter().filter(|(_, _, certificates)| !certificates.is_empty());
    found.map(|(kind, what, certificates)| finding(kind, what, &certificates, now)).collect()
}

fn finding(
    kind: FindingKind,
    what: &str,
    certificates: &[&CertificateValidity],
    now: u64,
) -> Finding {
    let mut ends: Vec<u64> = certificates.iter().map(|it| it.ends).collect();
    ends.sort_unstable();
    ends.dedup();
    let why = ends.into_iter().map(|end| {
        let holders = certificates.iter().filter(|it| it.ends == end).map(|it| it.holder.clone());
        let holders = list(&holders.collect::<Vec<String>>());
        let days = end.abs_diff(now) / DAY_S;
        let when = if end > now { format!("in {days} days") } else { format!("{days} days ago") };
        format!("{holders}: {} ({when})", date(end))
    });
    Finding::new(kind, what, why.collect())
        .fix(
            "etcdutl tls renew --ca CA_DIR FILE",
            "where the CA's key is; otherwise ask its issuer",
        )
        .fix("", "replace the certificate's file on its host; no restart is needed")
}

fn date(time: u64) -> String {
    let format = format_description!("[year]-[month]-[day] [hour]:[minute] UTC");
    let time = i64::try_from(time).ok().and_then(|it| OffsetDateTime::from_unix_timestamp(it).ok());
    time.and_then(|time| time.format(format).ok()).unwrap_or_default()
}
