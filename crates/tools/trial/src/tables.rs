//! Compares everything but the keys: each other [`StatePart`], and the users and roles.
//!
//! etcd cannot read these at a revision. Each row that it returns is from some entry between the
//! store's position before the requests and the commit index after them. So a row differs only if
//! it matches quoin's after none of those entries.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use quoin_api::authpb::Permission;
use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb as pb;
use quoin_backup::Error;
use quoin_backup::RemoteMember;
use quoin_diagnose::ScrapedMetrics;
use quoin_gocompat::{format_id, quote};
use quoin_store::{Auth, ClusterVersion, StatePart, View};

use crate::record::DIFFERENCES_MAX;
use crate::setup::Trial;
use crate::verdict::{DETAILS_PER_ROUND, Difference};

/// The row of a subject that only exists.
const PRESENT: &str = "present";
/// An etcd before this version crashes on the entry of an `AuthStatus` request.
const AUTH_STATUS_SINCE: ClusterVersion = ClusterVersion { major: 3, minor: 5, patch: 0 };
/// A read of a missing v2 key returns the v2 index with this error code.
const V2_KEY_NOT_FOUND: u64 = 100;

/// The name of a row, in the order in which differences are reported.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    User(String),
    RolesOfUser(String),
    Role(String),
    PermissionsOfRole(String),
    Member(u64),
    Alarms,
    AuthRevision,
    AuthEnabled,
    V2Index,
    Revision,
    Lease(i64),
}

/// The rows of one etcd member that have not matched quoin's so far.
pub(crate) struct UnmatchedRows {
    /// `None` is a row that etcd lacks.
    rows: BTreeMap<Subject, Option<String>>,
    /// The parts of the state that this member's API does not show.
    pub(crate) hidden: Vec<&'static str>,
}

/// The requests of one round to one member.
pub(crate) struct TableReader<'a> {
    pub(crate) trial: &'a Trial,
    pub(crate) member: &'a RemoteMember,
    pub(crate) view: &'a View,
    pub(crate) round: u64,
}

impl TableReader<'_> {
    /// Reads the member's tables, and keeps the rows that differ from those of the view.
    pub(crate) fn read(&self) -> Result<UnmatchedRows, Error> {
        let Self { member, view, .. } = *self;
        // After this read, the member has applied every entry of the view.
        let revision = member.linearize()?.revision;

        let rows = subjects(view).map(|subject| (subject, None)).collect();
        let mut rows = UnmatchedRows { rows, hidden: Vec::new() };
        for part in StatePart::ALL {
            match part {
                // See `keys`.
                StatePart::Keys => {}
                StatePart::Revision => rows.add(Subject::Revision, revision),
                StatePart::Leases => {
                    let leases = member.call(member.client.lease_list())?.leases;
                    rows.add_present(leases.iter().map(|lease| Subject::Lease(lease.id)));
                }
                // A list of the alarms would be a log entry.
                StatePart::Alarms => {
                    let errors = member.status()?.errors;
                    let alarms = errors.iter().filter_map(|error| parse_alarm(error));
                    rows.add(Subject::Alarms, alarms_row(alarms));
                }
                StatePart::Voters => self.read_members(&mut rows)?,
                StatePart::Auth => self.read_auth(&mut rows)?,
                StatePart::V2 => self.read_v2_index(&mut rows),
            }
        }

        rows.drop_matches(view);
        Ok(rows)
    }

    fn read_members(&self, rows: &mut UnmatchedRows) -> Result<(), Error> {
        for it in self.member.call(self.member.client.member_list(false))?.members {
            let row = member_row(&it.name, &it.peer_ur_ls, &it.client_ur_ls, it.is_learner);
            rows.add(Subject::Member(it.id), row);
        }
        Ok(())
    }

    fn read_auth(&self, rows: &mut UnmatchedRows) -> Result<(), Error> {
        // A cluster that has never had a user or role gets no log entry from the trial.
        let is_used = self.view.auth().revision() > Auth::default().revision();
        if is_used {
            self.read_users_and_roles(rows)?;
        }

        if is_used && self.view.membership().version() >= Some(AUTH_STATUS_SINCE) {
            let status = self.member.call(self.member.client.auth(pb::AuthStatusRequest {}))?;
            rows.add(Subject::AuthRevision, status.auth_revision);
            rows.add(Subject::AuthEnabled, status.enabled);
            return Ok(());
        }

        if is_used {
            rows.hidden.push("whether authentication is enabled");
        }
        let metrics = ScrapedMetrics::read(&self.trial.fetch(self.member, "/metrics"));
        match metrics.value("etcd_debugging_auth_revision") {
            Some(revision) => rows.add(Subject::AuthRevision, revision as u64),
            None => rows.hidden.push("the auth revision"),
        }
        Ok(())
    }

    fn read_users_and_roles(&self, rows: &mut UnmatchedRows) -> Result<(), Error> {
        let Self { member, round, .. } = *self;
        let client = &member.client;
        let users = member.call(client.auth(pb::AuthUserListRequest {}))?.users;
        let roles = member.call(client.auth(pb::AuthRoleListRequest {}))?.roles;
        rows.add_present(users.iter().cloned().map(Subject::User));
        rows.add_present(roles.iter().cloned().map(Subject::Role));

        for name in turn(&users, round) {
            let request = client.auth(pb::AuthUserGetRequest { name: name.clone() });
            let found = member.call(unless(EtcdError::UserNotFound, request))?;
            let row = found.map(|user| roles_row(&user.roles));
            rows.rows.insert(Subject::RolesOfUser(name.clone()), row);
        }

        // etcd reports a fixed permission for the root role, instead of the stored ones.
        for name in turn(&roles, round).filter(|name| *name != "root") {
            let request = client.auth(pb::AuthRoleGetRequest { role: name.clone() });
            let found = member.call(unless(EtcdError::RoleNotFound, request))?;
            let row = found.map(|role| permissions_row(&role.perm));
            rows.rows.insert(Subject::PermissionsOfRole(name.clone()), row);
        }
        Ok(())
    }

    /// Reads the index, which counts the v2 store's changes. Only that of a used store must agree.
    fn read_v2_index(&self, rows: &mut UnmatchedRows) {
        if !self.view.v2().is_used() {
            return;
        }

        let page = self.trial.fetch(self.member, "/v2/keys/_quoin_trial");
        let error: serde_json::Value = serde_json::from_str(&page).unwrap_or_default();
        match error["index"].as_u64().filter(|_| error["errorCode"] == V2_KEY_NOT_FOUND) {
            Some(index) => rows.add(Subject::V2Index, index),
            None => rows.hidden.push("the v2 index"),
        }
    }
}

impl UnmatchedRows {
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Drops the rows that match `view`. Call this after each entry.
    pub(crate) fn drop_matches(&mut self, view: &View) {
        self.rows.retain(|subject, etcd| row(view, subject) != *etcd);
    }

    /// Returns whether quoin's members would serve with these differences between them. They
    /// tolerate leases without keys, and a lease with keys shows in the keys.
    pub(crate) fn is_tolerated(&self) -> bool {
        self.rows.keys().all(|subject| matches!(subject, Subject::Lease(_)))
    }

    /// Describes the rows, with the leases last.
    pub(crate) fn differences(&self, view: &View) -> Vec<Difference> {
        let describe = |(subject, etcd): (&Subject, &Option<String>)| {
            let (kind, name) = match subject {
                Subject::Lease(id) => ("lease", format_id(*id)),
                Subject::User(name) | Subject::RolesOfUser(name) => ("user", quote(name)),
                Subject::Role(name) | Subject::PermissionsOfRole(name) => ("role", quote(name)),
                Subject::Member(id) => ("member", format!("{id:x}")),
                Subject::Revision => ("store", "revision".to_owned()),
                Subject::Alarms => ("store", "alarms".to_owned()),
                Subject::AuthRevision => ("auth", "revision".to_owned()),
                Subject::AuthEnabled => ("auth", "enabled".to_owned()),
                Subject::V2Index => ("v2", "index".to_owned()),
            };
            let or_absent = |row: Option<String>| row.unwrap_or_else(|| "absent".to_owned());
            let etcd = or_absent(etcd.clone());
            let quoin = or_absent(row(view, subject));
            Difference { kind, name, revision: view.revision(), etcd, quoin }
        };
        self.rows.iter().take(DIFFERENCES_MAX).map(describe).collect()
    }

    fn add(&mut self, subject: Subject, row: impl Display) {
        self.rows.insert(subject, Some(row.to_string()));
    }

    fn add_present(&mut self, subjects: impl Iterator<Item = Subject>) {
        subjects.for_each(|subject| self.add(subject, PRESENT));
    }
}

/// Returns the names that `round` reads in detail.
fn turn(names: &[String], round: u64) -> impl Iterator<Item = &String> {
    let turns = names.len().div_ceil(DETAILS_PER_ROUND).max(1);
    names.iter().skip(round as usize % turns * DETAILS_PER_ROUND).take(DETAILS_PER_ROUND)
}

/// Returns `None` if `request` fails with `absent`.
async fn unless<T>(
    absent: EtcdError,
    request: impl Future<Output = Result<T, quoin_client::Error>>,
) -> Result<Option<T>, quoin_client::Error> {
    match request.await {
        Err(quoin_client::Error::Server(error)) if error == absent => Ok(None),
        other => other.map(Some),
    }
}

/// Returns the subjects of `view` that etcd lists in full.
fn subjects(view: &View) -> impl Iterator<Item = Subject> {
    let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
    let leases = view.leases().map(|lease| Subject::Lease(lease.id));
    let users = view.auth().users().map(move |user| Subject::User(text(&user.name)));
    let roles = view.auth().roles().map(move |role| Subject::Role(text(&role.name)));
    let members = view.membership().members().map(|member| Subject::Member(member.id));
    leases.chain(users).chain(roles).chain(members)
}

/// Returns quoin's row of `subject`.
fn row(view: &View, subject: &Subject) -> Option<String> {
    let user = |name: &str| view.auth().users().find(|user| user.name == name);
    let role = |name: &str| view.auth().roles().find(|role| role.name == name);
    match subject {
        Subject::Lease(id) => view.lease(*id).map(|_| PRESENT.to_owned()),
        Subject::User(name) => view.auth().password(name).map(|_| PRESENT.to_owned()),
        Subject::RolesOfUser(name) => user(name).map(|user| roles_row(&user.roles)),
        Subject::Role(name) => role(name).map(|_| PRESENT.to_owned()),
        Subject::PermissionsOfRole(name) => {
            role(name).map(|it| permissions_row(&it.key_permission))
        }
        Subject::Revision => Some(view.revision().to_string()),
        Subject::Alarms => Some(alarms_row(view.alarms(pb::AlarmType::None).into_iter())),
        Subject::AuthRevision => Some(view.auth().revision().to_string()),
        Subject::AuthEnabled => Some(view.auth().is_enabled().to_string()),
        Subject::V2Index => Some(view.v2().index().to_string()),
        Subject::Member(id) => {
            // The log does not show whether etcd has accepted a second learner, until that starts.
            let membership = view.membership();
            let mut deferred = membership.deferred_learners().iter();
            let it = membership.member(*id).or_else(|| deferred.find(|it| it.id == *id))?;
            Some(member_row(&it.name, &it.peer_urls, &it.client_urls, it.is_learner))
        }
    }
}

/// Parses an error of a status, such as `memberID:7 alarm:NOSPACE`. etcd omits member 0.
fn parse_alarm(error: &str) -> Option<pb::AlarmMember> {
    let field = |name: &str| error.split_once(name)?.1.split_whitespace().next();
    let alarm = pb::AlarmType::from_str_name(field("alarm:")?)?.into();
    let member_id = field("memberID:").map_or(Ok(0), str::parse).ok()?;
    Some(pb::AlarmMember { member_id, alarm })
}

fn alarms_row(alarms: impl Iterator<Item = pb::AlarmMember>) -> String {
    let describe =
        |it: pb::AlarmMember| format!("{} of {:x}", it.alarm().as_str_name(), it.member_id);
    let described: BTreeSet<String> = alarms.map(describe).collect();
    format!("[{}]", Vec::from_iter(described).join(", "))
}

fn roles_row(roles: &[String]) -> String {
    format!("roles {:?}", BTreeSet::from_iter(roles))
}

/// Sorts the permissions, because etcd leaves the order of those with equal keys open.
fn permissions_row(permissions: &[Permission]) -> String {
    let describe = |it: &Permission| {
        format!("{} {} {}", it.perm_type().as_str_name(), quote(&it.key), quote(&it.range_end))
    };
    let mut described: Vec<String> = permissions.iter().map(describe).collect();
    described.sort();
    format!("permissions [{}]", described.join(", "))
}

fn member_row(name: &str, peer_urls: &[String], client_urls: &[String], learner: bool) -> String {
    let role = if learner { "learner" } else { "voter" };
    let peer_urls = BTreeSet::from_iter(peer_urls);
    let client_urls = BTreeSet::from_iter(client_urls);
    format!("{role} {name:?} with peer URLs {peer_urls:?} and client URLs {client_urls:?}")
}
