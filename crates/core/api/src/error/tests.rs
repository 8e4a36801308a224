use std::collections::BTreeSet;

use super::{Code, Error};

#[test]
fn messages_are_unique_and_round_trip() {
    let texts: BTreeSet<&str> = Error::ALL.iter().map(Error::message).collect();
    assert_eq!(texts.len(), Error::ALL.len());
    for error in Error::ALL {
        assert_eq!(Error::from_message(error.message()), Some(*error));
        assert_eq!(error.to_string(), error.message());
    }
    assert_eq!(Error::from_message("etcdserver: "), None);
}

/// Update these counts when adding an error, after checking which code etcd sends for it.
#[test]
fn error_count_per_code_matches_etcd() {
    let rows = |code: Code| Error::ALL.iter().filter(|error| error.code() == code).count();
    let counts: Vec<(i32, usize)> =
        Code::ALL.iter().map(|&code| (code.number(), rows(code))).collect();
    assert_eq!(
        counts,
        [
            (1, 3),  // canceled: watch, request, context
            (2, 13), // etcd declares two of these with another code
            (3, 18),
            (4, 2),
            (5, 2),
            (6, 0),
            (7, 1),
            (8, 1),
            (9, 23),
            (10, 0),
            (11, 3),
            (12, 2),
            (13, 0),
            (14, 8),
            (15, 1),
            (16, 1),
        ]
    );
}

#[test]
fn well_known_errors_have_etcd_codes_and_messages() {
    let check = |error: Error, number: i32, text: &str| {
        assert_eq!((error.code().number(), error.message()), (number, text));
    };
    check(Error::EmptyKey, 3, "etcdserver: key is not provided");
    check(Error::Compacted, 11, "etcdserver: mvcc: required revision has been compacted");
    check(Error::LeaseNotFound, 5, "etcdserver: requested lease not found");
    check(Error::NoSpace, 8, "etcdserver: mvcc: database space exceeded");
    check(Error::InvalidAuthToken, 16, "etcdserver: invalid auth token");
    check(Error::PermissionDenied, 7, "etcdserver: permission denied");
    check(Error::NoLeader, 14, "etcdserver: no leader");
    check(Error::Corrupt, 15, "etcdserver: corrupt cluster");
    check(Error::ContextDeadlineExceeded, 4, "context deadline exceeded");
    check(Error::ElectionMissingLeader, 2, "\"leader\" field must be provided");
}

/// etcd maps these two errors to its client error type, which is not a gRPC status. The declared
/// code is therefore lost, and clients receive `Unknown`.
#[test]
fn two_errors_are_sent_as_unknown_like_etcd() {
    assert_eq!(Error::TooManyRequests.code(), Code::Unknown);
    assert_eq!(Error::MemberNotEnoughStarted.code(), Code::Unknown);
}

#[test]
fn code_numbers_and_names_match_grpc() {
    for (code, number) in Code::ALL.iter().zip(1..) {
        assert_eq!(code.number(), number);
    }
    assert_eq!(Code::ALL.len(), 16);
    assert_eq!(Code::FailedPrecondition.to_string(), "FailedPrecondition");
}

#[cfg(feature = "client")]
#[test]
fn tonic_status_keeps_code_and_message() {
    for error in Error::ALL {
        let status = tonic::Status::from(*error);
        assert_eq!(status.message(), error.message());
        assert_eq!(status.code() as i32, error.code().number());
    }
}

#[test]
fn status_names_match_code_variants() {
    for &code in Code::ALL {
        assert_eq!(super::STATUS_NAMES[code as usize], format!("{code:?}"));
        assert_eq!(code.to_string(), format!("{code:?}"));
    }
    assert_eq!(Code::ALL.len() + 1, super::STATUS_NAMES.len());
}
