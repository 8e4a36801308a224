//! The checks that precede a migration: whether quoin starts on this member, and what changes for
//! its clients.
//!
//! Invariants:
//! - A finding that predicts a loss or an outage is an error, and no warning.
//! - A warning or an error stays for the whole trial, so that a later round does not hide a peak.

use std::collections::BTreeMap;
use std::path::Path;

use quoin_api::etcdserverpb::Member;
use quoin_api::rpc::{Privilege, Rpc};
use quoin_config::{AutoCompaction, Config, ConfigProblem, ProblemSeverity};
use quoin_diagnose::{Diagnosis, FindingKind, Observed, ObservedMember, ScrapedMetrics};
use quoin_gocompat::{quote, size};
use quoin_server::check::as_replacement;
use quoin_store::{ClusterVersion, View};
use serde::{Serialize, Serializer};

use crate::callers::DeniedRequest;
use crate::launch::Launch;
use crate::verdict::Needs;

/// The etcd 3 minor versions from which quoin takes over.
const MINORS: std::ops::RangeInclusive<u64> = 4..=7;
/// The first releases that check the permissions of lease renewals, and of all operations in a
/// nested transaction (CVE-2026-33343 and CVE-2026-44283), as minor and patch versions.
const CHECKS_PERMISSIONS_SINCE: [(u64, u64); 3] = [(4, 44), (5, 30), (6, 11)];

/// The directory of Bitnami's image, under which a migration is unsafe.
const BITNAMI_DIR: &str = "/bitnami/etcd/";

/// The findings, by check and subject.
#[derive(Debug, Default)]
pub struct Preflight {
    findings: BTreeMap<(Check, String), (Status, String)>,
    /// Whether authentication is on, and a member may accept requests that quoin denies.
    has_older_permissions: bool,
    /// Whether every member that has responded checks the callers of compactions and renewals.
    checks_callers: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Check {
    Configuration,
    Installer,
    Version,
    Agreement,
    Limits,
    Authentication,
    Disk,
}

/// A finding replaces one with the same or an earlier status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Status {
    Unknown,
    Ok,
    Warning,
    Error,
}

/// How another etcd member compares with the trial's. A text describes the first difference.
pub(crate) enum Agreement {
    NotCompared,
    Equal,
    Tolerated(String),
    Diverged(String),
}

/// A member's responses in one round.
#[derive(Default)]
pub(crate) struct SurveyedMember {
    pub(crate) name: String,
    /// `None` if the member has not responded.
    pub(crate) version: Option<String>,
    pub(crate) metrics: ScrapedMetrics,
}

impl Preflight {
    /// Adds the results of `etcd --check-config`. `unknown_env` are variables that it did not see.
    pub fn check_configuration(&mut self, problems: &[ConfigProblem], unknown_env: &[String]) {
        if problems.is_empty() {
            let message = "quoin accepts the flags, variables, certificates and names";
            self.add(Check::Configuration, "", Status::Ok, message);
        }
        problems.iter().for_each(|problem| self.add_problem(problem));
        for name in unknown_env {
            let message = format!("{name}: only Kubernetes knows the value; use --pid to check it");
            self.add(Check::Configuration, name, Status::Unknown, message);
        }
    }

    /// Checks the settings that matter only with other `members`, such as the peer certificates
    /// against the URLs at which they dial this one.
    pub(crate) fn check_as_peer(
        &mut self,
        launch: &Launch,
        config: &Config,
        own_id: u64,
        members: &[Member],
    ) {
        let own = members.iter().find(|member| member.id == own_id);
        let Some(own) = own.filter(|_| members.len() > 1) else { return };

        if config.force_new_cluster {
            let message = "force-new-cluster is set, so the next start removes all other members \
                           and loses their newer writes; remove it, and restart etcd";
            self.add(Check::Configuration, "forced", Status::Error, message);
        }

        let mut problems = as_replacement(&launch.args, &launch.env, &own.peer_ur_ls).problems;
        problems.retain(|problem| problem.severity == ProblemSeverity::Error);
        problems.iter().for_each(|problem| self.add_problem(problem));
    }

    /// Reports each installer whose directory occurs in the member's paths.
    pub fn check_installer(&mut self, config: &Config) {
        self.add(Check::Installer, "", Status::Ok, "no path is an unsafe installer's");
        for path in [&config.data_dir, &config.cert_file] {
            if Path::new(path).starts_with(BITNAMI_DIR) {
                let risk = "has scripts that quoin's image lacks";
                let message = format!("the path {path} suggests Bitnami, which {risk}");
                self.add(Check::Installer, "", Status::Error, message);
            }
        }
    }

    /// Reports a request that would fail after the migration. Names the last caller of each RPC.
    pub(crate) fn check_caller(&mut self, denied: &DeniedRequest, config: &Config) {
        // etcd's own periodic compactions have no user either.
        let compacts_itself = config.auto_compaction() != Ok(AutoCompaction::Off);
        if denied.rpc == Rpc::Compact && denied.user.is_empty() {
            if !compacts_itself && !self.checks_callers {
                let message = "the log has a compaction without a user; let its client log in \
                               with the root role, or give this member the others' \
                               auto-compaction-retention";
                self.add(Check::Authentication, "anonymous", Status::Error, message);
            }
            return;
        }

        let rpc = denied.rpc.name();
        let message = match denied.user.as_str() {
            "" => format!("a client calls {rpc} without a login, which quoin requires"),
            user => {
                format!("user {} calls {rpc}, for which quoin requires the root role", quote(user))
            }
        };
        self.add(Check::Authentication, rpc, Status::Error, message);
    }

    pub(crate) fn check_cluster(
        &mut self,
        config: &Config,
        members: &[SurveyedMember],
        view: &View,
    ) {
        for member in members {
            self.check_version(member);
        }
        self.check_limits(config, members);
        self.check_authentication(members, view);
    }

    /// Reports members that have never started, or never all at once. Replaces the findings of the
    /// previous round.
    pub(crate) fn check_started(&mut self, members: &[Member], view: &View) {
        const SUBJECT: &str = "never started";
        self.findings.remove(&(Check::Version, SUBJECT.to_owned()));

        if view.membership().version() == Some(ClusterVersion::UNDECIDED) {
            let message = "the cluster version is 3.0, which quoin does not hold; run all members \
                           at once, so that etcd raises it";
            self.add(Check::Version, SUBJECT, Status::Error, message);
        }
        for member in members.iter().filter(|member| member.client_ur_ls.is_empty()) {
            let status = if member.is_learner { Status::Warning } else { Status::Error };
            let message = format!("member {:x} has never started; start or remove it", member.id);
            self.add(Check::Version, SUBJECT, status, message);
        }
    }

    /// Records how another etcd member compares with the trial's.
    pub(crate) fn check_agreement(&mut self, name: &str, agreement: Agreement) {
        let (status, message) = match agreement {
            Agreement::NotCompared => {
                (Status::Unknown, "was not compared; it is a learner, or does not respond".into())
            }
            Agreement::Equal => (Status::Ok, "agrees with this member".into()),
            Agreement::Tolerated(it) => {
                (Status::Warning, format!("has other leases, which quoin tolerates: {it}"))
            }
            Agreement::Diverged(it) => {
                (Status::Error, format!("has diverged from this member: {it}"))
            }
        };
        // The first difference is the closest to the cause.
        let key = (Check::Agreement, name.to_owned());
        if self.findings.get(&key).is_none_or(|(known, _)| *known < status) {
            self.findings.insert(key, (status, format!("{name} {message}")));
        }
    }

    /// Returns the names of the other members that have never been compared completely.
    pub(crate) fn uncompared_members(&self) -> Vec<&str> {
        let unknown = self.findings.iter().filter(|(_, (status, _))| *status == Status::Unknown);
        let members = unknown.filter(|((check, _), _)| *check == Check::Agreement);
        members.map(|((_, name), _)| name.as_str()).collect()
    }

    pub(crate) fn check_free_space(&mut self, free: u64, needs: Needs) {
        let status = if free >= needs.disk_bytes { Status::Ok } else { Status::Error };
        let needed = size(needs.disk_bytes);
        let message = format!("quoin needs {needed}, and {} is free", size(free));
        self.add(Check::Disk, "", status, message);
    }

    /// Returns the requests that an older etcd may accept from anonymous clients, unlike quoin.
    pub(crate) fn unchecked_logins(&self) -> Option<String> {
        let needs_login = |rpc: &Rpc| {
            rpc.service().starts_with("etcdserverpb.") && rpc.privilege() == Privilege::User
        };
        let names: Vec<&str> = Rpc::ALL.into_iter().filter(needs_login).map(Rpc::name).collect();
        let names = names.join(", ");
        self.has_older_permissions.then(|| {
            format!("the logins of clients were not checked; quoin requires one for {names}")
        })
    }

    /// Returns whether a finding rules out the migration.
    pub fn has_error(&self) -> bool {
        self.findings.values().any(|(status, _)| *status == Status::Error)
    }

    /// Returns one line for each finding.
    pub fn lines(&self) -> Vec<String> {
        let line = |row: Row<'_>| format!("{:<8} {:<15} {}", row.status, row.check, row.message);
        self.rows().map(line).collect()
    }

    fn add_problem(&mut self, problem: &ConfigProblem) {
        let status = match problem.severity {
            ProblemSeverity::Error => Status::Error,
            ProblemSeverity::Warning => Status::Warning,
        };
        let line = problem.line.map(|line| format!(":{line}")).unwrap_or_default();
        let message = format!("{}{line}: {}", problem.source, problem.message);

        self.findings.remove(&(Check::Configuration, String::new()));
        self.add(Check::Configuration, &message, status, &message);
    }

    fn check_version(&mut self, member: &SurveyedMember) {
        let name = &member.name;
        let Some(version) = &member.version else {
            let message = format!("{name} does not respond at its client URL");
            return self.add(Check::Version, name, Status::Unknown, message);
        };

        if release(version).is_some_and(|(minor, _)| MINORS.contains(&minor)) {
            self.add(Check::Version, name, Status::Ok, format!("{name} runs {version}"));
        } else {
            let message = format!("{name} runs {version}; quoin takes over from 3.4 to 3.7");
            self.add(Check::Version, name, Status::Error, message);
        }
    }

    fn check_limits(&mut self, config: &Config, members: &[SurveyedMember]) {
        let observed = |(id, member): (u64, &SurveyedMember)| ObservedMember {
            id,
            metrics: member.metrics.clone(),
            ..ObservedMember::default()
        };
        let observed = (1..).zip(members).map(observed).collect();
        let diagnosis = Diagnosis::new(Observed { members: observed, ..Observed::default() });
        let findings = diagnosis.findings().iter();
        let near = findings.filter(|finding| finding.kind == FindingKind::MigrationLimit);
        let near = near.filter(|it| !it.fix.iter().any(|step| has_raised(config, &step.note)));
        let near = near.flat_map(|it| it.why.iter().chain(it.fix.iter().map(|step| &step.note)));
        let near: Vec<&str> = near.map(String::as_str).collect();

        let (status, message) = if !near.is_empty() {
            (Status::Error, near.join("; "))
        } else if members.iter().any(|member| member.metrics.is_empty()) {
            (Status::Unknown, "not all metrics are readable; run etcdctl diagnose".to_owned())
        } else {
            (Status::Ok, "connections, RPCs and watchers are within quoin's limits".to_owned())
        };
        self.add(Check::Limits, "", status, message);
    }

    fn check_authentication(&mut self, members: &[SurveyedMember], view: &View) {
        const CHECK: Check = Check::Authentication;
        if !view.auth().is_enabled() {
            return self.add(CHECK, "", Status::Ok, "it is off");
        }

        let releases = || members.iter().filter_map(|member| release(member.version.as_ref()?));
        self.has_older_permissions |= releases().any(|(minor, _)| minor < *MINORS.end());
        self.add(CHECK, "", Status::Ok, "it is on");

        let fix = |(minor, patch)| {
            CHECKS_PERMISSIONS_SINCE.into_iter().find(|fixed| fixed.0 == minor && patch < fixed.1)
        };
        let missing_fix = releases().find_map(fix);
        self.checks_callers = missing_fix.is_none();
        let Some((minor, patch)) = missing_fix else { return };
        let upgrade = format!("upgrade etcd to 3.{minor}.{patch} first");

        let is_root = |roles: &[String]| roles.iter().any(|role| role == "root");
        if view.auth().users().any(|user| !is_root(&user.roles)) {
            let message = format!(
                "a user can make members diverge with a nested transaction that only quoin \
                 rejects; {upgrade}"
            );
            self.add(CHECK, "nested", Status::Error, message);
        }
        // Renewals are not in the log, so the trial cannot see their callers.
        if view.leases().any(|lease| lease.keys().next().is_some()) {
            let message = format!(
                "quoin renews a lease only for a user who may write its keys, and this etcd's \
                 grpc-proxy sends no login; {upgrade}, also its proxies"
            );
            self.add(CHECK, "renewals", Status::Error, message);
        }
    }

    fn add(&mut self, check: Check, subject: &str, status: Status, message: impl Into<String>) {
        let key = (check, subject.to_owned());
        if self.findings.get(&key).is_none_or(|(known, _)| *known <= status) {
            self.findings.insert(key, (status, message.into()));
        }
    }

    fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        self.findings.iter().map(|((check, _), (status, message))| Row {
            check: format!("{check:?}").to_lowercase(),
            status: format!("{status:?}").to_lowercase(),
            message,
        })
    }
}

/// A finding as it is printed.
#[derive(Serialize)]
struct Row<'a> {
    check: String,
    status: String,
    message: &'a str,
}

impl Serialize for Preflight {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.rows())
    }
}

/// Returns the space on the volume of `dir` that every user can write. The trial may run as root
/// while etcd does not.
pub(crate) fn free_bytes(dir: &Path) -> u64 {
    let volume = rustix::fs::statvfs(dir).ok().filter(|volume| volume.f_blocks > 0);
    volume.map_or(u64::MAX, |volume| volume.f_bavail.saturating_mul(volume.f_frsize))
}

/// Returns whether the member's settings have raised the limit that `advice` names.
fn has_raised(config: &Config, advice: &str) -> bool {
    let default = Config::default();
    let limits = [
        ("max-client-connections", config.max_client_connections, default.max_client_connections),
        ("max-client-rpcs", config.max_client_rpcs, default.max_client_rpcs),
        (
            "max-watchers-per-stream",
            config.max_watchers_per_stream,
            default.max_watchers_per_stream,
        ),
    ];
    limits.iter().any(|(flag, value, default)| advice.contains(flag) && value > default)
}

/// Returns the minor and the patch number of an etcd 3 version.
fn release(version: &str) -> Option<(u64, u64)> {
    let mut numbers = version.strip_prefix("3.")?.split(['.', '-']);
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use quoin_store::Store;

    use super::*;

    fn member(name: &str, version: Option<&str>, watchers: u64) -> SurveyedMember {
        let page = format!("etcd_debugging_mvcc_watcher_total {watchers}\n");
        let version = version.map(str::to_owned);
        SurveyedMember { name: name.to_owned(), version, metrics: ScrapedMetrics::read(&page) }
    }

    fn has(preflight: &Preflight, status: &str, text: &str) -> bool {
        preflight.lines().iter().any(|line| line.starts_with(status) && line.contains(text))
    }

    #[test]
    fn a_peak_stays_and_an_unknown_member_is_checked_later() {
        let view = Store::new().view();
        let mut preflight = Preflight::default();
        let peak = [member("a", Some("3.5.21"), 60_000), member("b", None, 60_000)];
        preflight.check_cluster(&Config::default(), &peak, &view);
        assert!(has(&preflight, "unknown", "b does not respond"));

        let calm = [member("a", None, 1), member("b", Some("3.8.0-alpha.0"), 1)];
        preflight.check_cluster(&Config::default(), &calm, &view);
        assert!(has(&preflight, "error", "--max-watchers-per-stream=240000"));
        assert!(has(&preflight, "ok", "a runs 3.5.21"));
        assert!(has(&preflight, "error", "b runs 3.8.0"));
    }

    #[test]
    fn a_limit_that_is_raised_is_no_error() {
        let config = Config { max_watchers_per_stream: 240_000, ..Config::default() };
        let mut preflight = Preflight::default();
        let busy = [member("a", Some("3.5.21"), 120_000)];
        preflight.check_cluster(&config, &busy, &Store::new().view());
        assert!(!preflight.has_error(), "{:?}", preflight.lines());
    }

    #[test]
    fn the_disk_must_have_room_for_the_estimate() {
        let has_error = |disk_bytes| {
            let mut preflight = Preflight::default();
            preflight.check_free_space(130 << 20, Needs { disk_bytes, ..Needs::default() });
            preflight.has_error()
        };
        assert!(has_error(748 << 20));
        assert!(!has_error(100 << 20));
    }

    #[test]
    fn an_installer_is_an_error_that_names_its_path() {
        for (data_dir, installer) in [
            ("/bitnami/etcd/data", Some("Bitnami")),
            ("/var/lib/rancher/rke2/server/db/etcd", None),
            ("/var/etcd/data/new.etcd", None),
        ] {
            let config = Config { data_dir: data_dir.to_owned(), ..Config::default() };
            let mut preflight = Preflight::default();
            preflight.check_installer(&config);

            let is_reported = match installer {
                Some(name) => has(&preflight, "error", &format!("{data_dir} suggests {name}")),
                None => has(&preflight, "ok", "no path"),
            };
            assert!(is_reported, "{:?}", preflight.lines());
        }
    }
}
