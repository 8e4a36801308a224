//! Next-step hints for errors whose messages must stay the same as etcd's.

use quoin_api::error::Error;
use quoin_cli::exit::Exit;

use crate::errors::{RequestFailure, reasons};
use crate::target;

/// The hint for each group of errors. The first matching row wins.
const HINTS: &[(&[Error], &str)] = &[
    (
        &[Error::ContextDeadlineExceeded],
        "check --endpoints and the TLS flags, or raise --command-timeout; `etcdctl diagnose` \
         examines the cluster",
    ),
    (
        &[Error::Timeout, Error::NoLeader, Error::LeaderChanged, Error::Stopped],
        "`etcdctl diagnose` shows which members are missing or slow",
    ),
    (&[Error::TooManyRequests], "try again later; `etcdctl top` shows which keys are written most"),
    (
        &[Error::NoSpace],
        "`etcdctl du` shows what uses the space; compact or delete, then run `etcdctl \
         alarm disarm`",
    ),
    (&[Error::Corrupt], "`etcdctl diagnose` identifies the corrupted member and suggests a fix"),
    (
        &[Error::Compacted, Error::FutureRevision],
        "use another revision; `etcdctl endpoint status -w fields` shows the latest",
    ),
    (
        &[Error::RequestTooLarge],
        "send a smaller request, or raise --max-request-bytes on the members",
    ),
    (&[Error::TooManyOps], "split the transaction, or raise --max-txn-ops on the members"),
    (&[Error::DuplicateKey], "write each key only once in a transaction"),
    (&[Error::KeyNotFound], "--ignore-value and --ignore-lease need a key that exists"),
    (&[Error::LeaseNotFound], "it may have expired; `etcdctl lease list` shows the leases"),
    (&[Error::UserEmpty], "authentication is enabled: add --user, or --cert and --key"),
    (&[Error::AuthFailed], "check --user; root can set a password with `etcdctl user passwd NAME`"),
    (&[Error::NoPasswordUser], "this user needs a certificate: use --cert and --key"),
    (&[Error::InvalidAuthToken], "get a new token, or use --user"),
    (
        &[Error::PermissionDenied, Error::RoleNotGranted],
        "`etcdctl user get NAME --detail` shows a user's roles and permissions",
    ),
    (&[Error::PermissionNotGranted], "`etcdctl role get NAME` shows a role's permissions"),
    (&[Error::RootUserNotExist], "run `etcdctl user add root` first"),
    (&[Error::UserNotFound, Error::UserAlreadyExists], "`etcdctl user list` shows the users"),
    (&[Error::RoleNotFound, Error::RoleAlreadyExists], "`etcdctl role list` shows the roles"),
    (
        &[Error::MemberNotEnoughStarted, Error::Unhealthy],
        "start or remove the members that are down; `etcdctl diagnose` lists them",
    ),
    (&[Error::LearnerNotReady], "start the learner, let it catch up, and try again"),
    (&[Error::TooManyLearners], "promote or remove a learner first"),
    (
        &[Error::MemberNotFound, Error::MemberNotLearner, Error::PeerUrlExists],
        "`etcdctl member list -w table` shows the members with their IDs",
    ),
    (
        &[Error::NotLeader, Error::NotSupportedForLearner],
        "send the request to the leader; `etcdctl endpoint status --cluster -w table` shows it",
    ),
];

/// The errors that leave the outcome of a write unknown.
const UNKNOWN_OUTCOMES: [Error; 4] =
    [Error::ContextDeadlineExceeded, Error::Timeout, Error::LeaderChanged, Error::Stopped];

/// Adds the hint for a command's failure, with commands that are directed at its target.
pub(crate) fn add(exit: Exit, may_write: bool) -> Exit {
    let reasons = reasons(&exit);
    let mut hint = for_reasons(&reasons).map(target::aim);
    if let Some(hint) = &mut hint
        && may_write
        && has_any(&reasons, &UNKNOWN_OUTCOMES)
    {
        hint.push_str(". A write may still have taken effect");
    }
    exit.with_hint(hint.as_deref())
}

fn for_reasons(reasons: &[RequestFailure]) -> Option<&'static str> {
    if reasons.contains(&RequestFailure::Withdrawn) {
        return Some("this member has withdrawn; other members may serve, and know why");
    }
    HINTS.iter().find(|(errors, _)| has_any(reasons, errors)).map(|(_, hint)| *hint)
}

fn has_any(reasons: &[RequestFailure], errors: &[Error]) -> bool {
    errors.iter().any(|error| reasons.contains(&RequestFailure::Etcd(*error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_hint_shadows_a_later_one() {
        for (errors, hint) in HINTS {
            for error in *errors {
                assert_eq!(for_reasons(&[RequestFailure::Etcd(*error)]), Some(*hint), "{error:?}");
            }
        }
    }
}
