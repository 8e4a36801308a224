use std::collections::BTreeSet;

use super::{Code, Error};

#[test]
fn every_text_is_unique_and_names_its_row() {
    let texts: BTreeSet<&str> = Error::ALL.iter().map(Error::message).collect();
    assert_eq!(texts.len(), Error::ALL.len());
    for error in Error::ALL {
        assert_eq!(Error::from_message(error.message()), Some(*error));
        assert_eq!(error.to_string(), error.message());
    }
    assert_eq!(Error::from_message("etcdserver: "), None);
}

/// A new row must be added here too, after a look at what etcd sends.
#[test]
fn the_table_has_as_many_rows_of_each_code_as_etcd() {
    let rows = |code: Code| Error::ALL.iter().filter(|error| error.code() == code).count();
    let counts: Vec<(i32, usize)> =
        Code::ALL.iter().map(|&code| (code.number(), rows(code))).collect();
    assert_eq!(
        counts,
        [
            (1, 3),  // canceled: watch, request, context
            (2, 13), // of which two are declared with another code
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
fn texts_and_codes_that_clients_compare() {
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

/// etcd looks these two up in a table that holds the client's error type, which is not a gRPC
/// status, so the declared code is lost on the way and clients have only ever seen Unknown.
#[test]
fn two_rows_are_sent_as_unknown_though_declared_otherwise() {
    assert_eq!(Error::TooManyRequests.code(), Code::Unknown);
    assert_eq!(Error::MemberNotEnoughStarted.code(), Code::Unknown);
}

#[test]
fn codes_are_numbered_and_named_as_in_grpc() {
    for (code, number) in Code::ALL.iter().zip(1..) {
        assert_eq!(code.number(), number);
    }
    assert_eq!(Code::ALL.len(), 16);
    assert_eq!(Code::FailedPrecondition.to_string(), "FailedPrecondition");
}

#[cfg(feature = "client")]
#[test]
fn a_status_carries_code_and_text() {
    for error in Error::ALL {
        let status = tonic::Status::from(*error);
        assert_eq!(status.message(), error.message());
        assert_eq!(status.code() as i32, error.code().number());
    }
}

#[test]
fn a_status_has_the_name_of_its_code() {
    for &code in Code::ALL {
        assert_eq!(super::STATUS_NAMES[code as usize], format!("{code:?}"));
        assert_eq!(code.to_string(), format!("{code:?}"));
    }
    assert_eq!(Code::ALL.len() + 1, super::STATUS_NAMES.len());
}
