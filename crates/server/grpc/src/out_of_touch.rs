//! Sends clientv3 to its other endpoints while this member is out of touch with its cluster.
//!
//! clientv3 repeats any unary RPC at its next endpoint after `DeadlineExceeded`, up to 100 times.
//! No other library is known to, so their requests wait as on etcd.
//!
//! While the member is out of touch, it *holds* a request instead of proposing it into a broken
//! link, and continues at the first contact. It returns the request only once it is stranded:
//! during an election, the next endpoint may be the dead leader's.
//!
//! The member cannot know whether a client has another endpoint. It therefore holds each attempt
//! for so long that a client with one endpoint does not use them up before its deadline.
//!
//! A stranded member also closes the watch streams, and the keep-alive streams whose renewal is
//! overdue. clientv3 opens them again at its next endpoint.
//!
//! Invariant: a request is returned only before anything is proposed for it.

mod clientv3;

use http::HeaderMap;
use quoin_api::error::Error;
use quoin_api::rpc::Rpc;
use quoin_runtime::Contact;
use tonic::Status;

pub(crate) use self::clientv3::{hold_of, resume_elsewhere};
use crate::{Caller, Services};

/// etcd closes a stream that requires a leader about this many election timeouts after this member
/// would be stranded.
const LEADER_GRACE_TIMEOUTS: u32 = 2;

impl Caller {
    /// Returns true if the client is known to open a stream again without a quorum. With a
    /// password, it would first have to log in.
    pub(crate) fn resumes_streams(&self) -> bool {
        self.hold.is_some() && self.token.is_none()
    }
}

impl Services {
    /// Returns true if the request of `caller` must [wait](Self::await_contact) before it uses the
    /// quorum.
    pub(crate) fn must_hold(&self, caller: &Caller) -> bool {
        caller.hold.is_some() && self.member.contact.get() != Contact::InTouch
    }

    /// Holds the request of `caller` until this member is in touch, or fails to return it.
    pub(crate) async fn await_contact(&self, caller: &Caller) -> Result<(), Error> {
        let Some(hold) = caller.hold else { return Ok(()) };
        let contact = &self.member.contact;
        let is_due = async {
            tokio::time::sleep(hold).await;
            contact.until(|contact| contact == Contact::Stranded).await;
        };

        tokio::select! {
            () = contact.until(|contact| contact == Contact::InTouch) => Ok(()),
            () = is_due => Err(Error::ContextDeadlineExceeded),
        }
    }

    /// Holds or returns an RPC outside the KV pipeline, if it needs a quorum that is missing.
    pub(crate) async fn hold_rpc(&self, caller: &Caller, rpc: Rpc) -> Result<(), Error> {
        if !rpc.needs_quorum() || !self.must_hold(caller) {
            return Ok(());
        }
        // A client with a user name logs in before it resumes a stream. If authentication has been
        // enabled since, its next request makes it log in again.
        if rpc == Rpc::Authenticate && !self.member.peek().auth().is_enabled() {
            return Err(Error::AuthNotEnabled);
        }
        self.await_contact(caller).await
    }

    /// Returns the status for a keep-alive stream that is rejected with `status`. One that this
    /// member has just closed may come back, and must not learn "no leader" sooner than on etcd.
    pub(crate) fn renewal_rejection(&self, headers: &HeaderMap, status: Status) -> Status {
        let contact = &self.member.contact;
        let is_early = contact.get() == Contact::Stranded
            && contact.age() < self.config.election() * LEADER_GRACE_TIMEOUTS;
        let may_be_resumed = is_early && hold_of(headers).is_some();
        if may_be_resumed && self.member.lacks_leader() { resume_elsewhere() } else { status }
    }
}
