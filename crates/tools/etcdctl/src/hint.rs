//! What to do next after an error whose text is etcd's and has to stay so.
//!
//! Commands wrap the errors of servers in words of their own, so they are recognized by their text.

use quoin_api::error::Error;

/// The first row with an error that occurs in the text counts.
const HINTS: &[(&[Error], &str)] = &[
    (
        &[Error::ContextDeadlineExceeded],
        "check --endpoints and the TLS flags, or raise --command-timeout; `etcdctl diagnose` \
         examines the cluster. A write may still have taken effect",
    ),
    (
        &[Error::Timeout, Error::NoLeader, Error::LeaderChanged, Error::Stopped],
        "`etcdctl diagnose` shows which members are missing or slow. A write may still have \
         taken effect",
    ),
    (&[Error::TooManyRequests], "try again later; `etcdctl top` shows what is written"),
    (
        &[Error::NoSpace],
        "`etcdctl du` shows what takes the space; compact or delete, then `etcdctl alarm disarm`",
    ),
    (&[Error::Corrupt], "`etcdctl diagnose` names the damaged member and the remedy"),
    (
        &[Error::Compacted, Error::FutureRevision],
        "name another revision; `etcdctl endpoint status -w fields` shows the newest",
    ),
    (&[Error::RequestTooLarge], "send less, or raise --max-request-bytes of the members"),
    (&[Error::TooManyOps], "split the transaction, or raise --max-txn-ops of the members"),
    (&[Error::DuplicateKey], "write each key only once in a transaction"),
    (&[Error::KeyNotFound], "--ignore-value and --ignore-lease need a key that exists"),
    (&[Error::LeaseNotFound], "it may have expired; `etcdctl lease list` shows the leases"),
    (&[Error::UserEmpty], "authentication is on: add --user, or --cert and --key"),
    (&[Error::AuthFailed], "check --user; root can set a password with `etcdctl user passwd`"),
    (&[Error::NoPasswordUser], "this user needs a certificate: use --cert and --key"),
    (&[Error::InvalidAuthToken], "get a new token, or use --user"),
    (
        &[Error::PermissionDenied, Error::RoleNotGranted],
        "`etcdctl user get NAME --detail` shows the roles and rights of a user",
    ),
    (&[Error::PermissionNotGranted], "`etcdctl role get NAME` shows the rights of a role"),
    (&[Error::RootUserNotExist], "run `etcdctl user add root` first"),
    (&[Error::UserNotFound, Error::UserAlreadyExists], "`etcdctl user list` shows the users"),
    (&[Error::RoleNotFound, Error::RoleAlreadyExists], "`etcdctl role list` shows the roles"),
    (
        &[Error::MemberNotEnoughStarted, Error::Unhealthy],
        "start or remove the members that are down; `etcdctl diagnose` names them",
    ),
    (&[Error::LearnerNotReady], "start the learner, let it catch up, and try again"),
    (&[Error::TooManyLearners], "promote or remove a learner first"),
    (
        &[Error::MemberNotFound, Error::MemberNotLearner, Error::PeerUrlExists],
        "`etcdctl member list -w table` shows the members with their IDs",
    ),
    (
        &[Error::NotLeader, Error::NotSupportedForLearner],
        "ask the leader; `etcdctl endpoint status --cluster -w table` shows it",
    ),
];

/// The hint for what standard error is about to say.
pub(crate) fn of(text: &str) -> Option<&'static str> {
    let occurs = |error: &Error| text.contains(error.message());
    HINTS.iter().find(|(errors, _)| errors.iter().any(occurs)).map(|(_, hint)| *hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_row_hides_a_later_one() {
        for (errors, hint) in HINTS {
            for error in *errors {
                assert_eq!(of(error.message()), Some(*hint), "{error:?}");
            }
        }
    }
}
