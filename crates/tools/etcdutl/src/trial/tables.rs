//! Compares the leases, users, roles and members.
//!
//! etcd cannot read these at a revision. Each row that it returns is from some entry between the
//! store's position before the requests and the commit index after them. So a row differs only if
//! it matches quoin's after none of those entries.

use std::collections::{BTreeMap, BTreeSet};

use quoin_api::authpb::Permission;
use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb as pb;
use quoin_backup::Error;
use quoin_gocompat::{format_id, quote};
use quoin_store::{Auth, View};

use super::record::DIFFERENCES_MAX;
use super::verdict::{Compared, Difference};
use crate::remote_member::RemoteMember;

/// The users, and the roles, that one round reads in detail. Each read is an entry in etcd's log.
const DETAILS_PER_ROUND: usize = 10;
/// The row of a subject that only exists.
const PRESENT: &str = "present";

/// The name of a row.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Lease(i64),
    User(String),
    RolesOfUser(String),
    Role(String),
    PermissionsOfRole(String),
    Member(u64),
}

/// etcd's rows that have not matched quoin's so far. `None` is a row that etcd lacks.
pub(super) struct UnmatchedRows(BTreeMap<Subject, Option<String>>);

impl UnmatchedRows {
    /// Reads etcd's tables, and keeps the rows that differ from those of `view`. The member must
    /// have applied the entries of `view`, and `members` must have been read since.
    pub(super) fn read(
        member: &RemoteMember,
        members: &[pb::Member],
        view: &View,
        compared: &mut Compared,
    ) -> Result<Self, Error> {
        let mut rows = Self(subjects(view).map(|subject| (subject, None)).collect());

        for it in members {
            let row = member_row(&it.name, &it.peer_ur_ls, &it.client_ur_ls, it.is_learner);
            rows.0.insert(Subject::Member(it.id), Some(row));
        }
        compared.members = members.len();

        let leases = member.call(member.client.lease_list())?.leases;
        rows.add_present(leases.iter().map(|lease| Subject::Lease(lease.id)));
        compared.leases = leases.len();

        // A cluster that has never had a user or role gets no log entry from the trial.
        if view.auth().revision() > Auth::default().revision() {
            rows.read_auth(member, compared)?;
        }
        rows.drop_matches(view);
        Ok(rows)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Drops the rows that match `view`. Call this after each entry.
    pub(super) fn drop_matches(&mut self, view: &View) {
        self.0.retain(|subject, etcd| row(view, subject) != *etcd);
    }

    pub(super) fn differences(&self, view: &View) -> Vec<Difference> {
        let describe = |(subject, etcd): (&Subject, &Option<String>)| {
            let (kind, name) = match subject {
                Subject::Lease(id) => ("lease", format_id(*id)),
                Subject::User(name) | Subject::RolesOfUser(name) => ("user", quote(name)),
                Subject::Role(name) | Subject::PermissionsOfRole(name) => ("role", quote(name)),
                Subject::Member(id) => ("member", format!("{id:x}")),
            };
            let or_absent = |row: Option<String>| row.unwrap_or_else(|| "absent".to_owned());
            let etcd = or_absent(etcd.clone());
            let quoin = or_absent(row(view, subject));
            Difference { kind, name, revision: view.revision(), etcd, quoin }
        };
        self.0.iter().take(DIFFERENCES_MAX).map(describe).collect()
    }

    fn read_auth(&mut self, member: &RemoteMember, compared: &mut Compared) -> Result<(), Error> {
        let client = &member.client;
        let users = member.call(client.auth(pb::AuthUserListRequest {}))?.users;
        let roles = member.call(client.auth(pb::AuthRoleListRequest {}))?.roles;
        self.add_present(users.iter().cloned().map(Subject::User));
        self.add_present(roles.iter().cloned().map(Subject::Role));
        compared.users = users.len();
        compared.roles = roles.len();

        for name in turn(&users, compared.rounds) {
            let request = client.auth(pb::AuthUserGetRequest { name: name.clone() });
            let found = member.call(unless(EtcdError::UserNotFound, request))?;
            let row = found.map(|user| roles_row(&user.roles));
            self.0.insert(Subject::RolesOfUser(name.clone()), row);
        }

        // etcd reports a fixed permission for the root role, instead of the stored ones.
        for name in turn(&roles, compared.rounds).filter(|name| *name != "root") {
            let request = client.auth(pb::AuthRoleGetRequest { role: name.clone() });
            let found = member.call(unless(EtcdError::RoleNotFound, request))?;
            let row = found.map(|role| permissions_row(&role.perm));
            self.0.insert(Subject::PermissionsOfRole(name.clone()), row);
        }
        Ok(())
    }

    fn add_present(&mut self, subjects: impl Iterator<Item = Subject>) {
        self.0.extend(subjects.map(|subject| (subject, Some(PRESENT.to_owned()))));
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
        Subject::Member(id) => {
            // The log does not show whether etcd has accepted a second learner, until that starts.
            let membership = view.membership();
            let mut deferred = membership.deferred_learners().iter();
            let it = membership.member(*id).or_else(|| deferred.find(|it| it.id == *id))?;
            Some(member_row(&it.name, &it.peer_urls, &it.client_urls, it.is_learner))
        }
    }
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
