//! Obtains and renews the auth token.
//!
//! The client exchanges its password for a token and attaches the token to every request. A token
//! becomes invalid when the server restarts, when it is idle for too long, or when users change.
//! The client then requests a new one.

use std::sync::atomic::Ordering;

use futures_util::future::select_ok;
use prost::Message as _;
use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb as pb;
use quoin_api::metadata::{STATUS_PASSWORD, STATUS_USER};
use quoin_api::rpc::Rpc;
use tokio::time::Instant;
use tonic::Request;
use tonic::metadata::{Ascii, MetadataValue};

use crate::call::{Method, RetryPolicy, deadline_after};
use crate::pool::Readiness;
use crate::{Client, Credentials, Error, Options};

const AUTHENTICATE: &str = Rpc::Authenticate.path();

impl Client {
    /// Requests an auth token, if the client has a password.
    ///
    /// Call this before the first RPC of a new client. It is bounded by the dial timeout.
    pub async fn authenticate(&self) -> Result<(), Error> {
        self.renew_token(self.login_deadline()).await
    }

    /// Like [`Self::authenticate`], but also succeeds if the server has no leader and so cannot
    /// issue a token. [`Self::status`], [`Self::witness_status`] and a serializable
    /// [`Self::member_list`] then send the password, which a quoin member checks locally.
    pub async fn authenticate_for_status(&self) -> Result<(), Error> {
        let method = Method::new(AUTHENTICATE, RetryPolicy::IfUnavailable).requiring_leader();
        let Err(error) = self.log_in(method, self.login_deadline()).await else { return Ok(()) };

        // A member detects leader loss only after an election timeout, so treat a timeout like
        // `NoLeader`.
        let lacks_leader = matches!(
            error,
            Error::Server(EtcdError::NoLeader) | Error::Deadline { unreachable: None }
        );
        if !lacks_leader && !error.is_withdrawal() {
            return Err(error);
        }

        self.token.is_deferred.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Returns a client of the first endpoint that checks the password without a quorum. Its token
    /// may allow only serializable reads and snapshots. etcd returns `Unimplemented`.
    #[doc(hidden)]
    pub async fn log_in_locally(&self) -> Result<Self, Error> {
        let logins = self.options.endpoints.iter().map(|endpoint| {
            Box::pin(async move {
                let client = self.dial_one(endpoint, Readiness::Preface)?;
                let method = Method::of(Rpc::AuthenticateLocally);
                client.without_observer().log_in(method, self.login_deadline()).await?;

                // With a password, each stream would log in again through the log.
                let token = client.token().and_then(|it| Some(it.to_str().ok()?.to_owned()));
                let credentials = token.map(Credentials::Token);
                let options = Options { credentials, ..Options::clone(&client.options) };
                Ok(Self { options: options.into(), ..client })
            })
        });
        select_ok(logins).await.map(|(client, _)| client)
    }

    /// Returns whether status requests send the password, because
    /// [`Self::authenticate_for_status`] got no token.
    pub fn is_login_deferred(&self) -> bool {
        self.token.is_deferred.load(Ordering::Relaxed) && self.token.current().is_none()
    }

    /// Attaches the user and password to a request that accepts them, if login was deferred
    /// because the server had no leader.
    ///
    /// `MemberStates` always carries them, because a member that is cut off from the others may not
    /// know the client's token. A member that accepts the token ignores the password.
    pub(crate) fn add_status_password<T>(&self, path: &str, request: &mut Request<T>) {
        let is_deferred =
            self.is_login_deferred() && Rpc::from_path(path).is_some_and(Rpc::is_served_early);
        if (is_deferred || [Rpc::MemberStates.path(), Rpc::Assess.path()].contains(&path))
            && let Some(Credentials::Password { user, password }) = &self.options.credentials
            && !user.is_empty()
            && !password.is_empty()
        {
            for (name, value) in [(STATUS_USER, user), (STATUS_PASSWORD, password)] {
                let mut value = MetadataValue::from_bytes(value.as_bytes());
                value.set_sensitive(true);
                request.metadata_mut().insert_bin(name, value);
            }
        }
    }

    /// Requests a new token on behalf of an RPC that expires at `deadline`.
    pub(crate) async fn renew_token(&self, deadline: Instant) -> Result<(), Error> {
        self.log_in(Method::new(AUTHENTICATE, RetryPolicy::IfUnavailable), deadline).await
    }

    /// Returns the deadline of a first login, which is the dial timeout unless that is zero.
    fn login_deadline(&self) -> Instant {
        deadline_after(Some(self.options.dial_timeout).filter(|limit| !limit.is_zero()))
    }

    async fn log_in(&self, method: Method, deadline: Instant) -> Result<(), Error> {
        let (user, password) = match &self.options.credentials {
            None => return Ok(()),
            Some(Credentials::Token(token)) => return self.token.set(token),
            Some(Credentials::Password { user, password }) => (user.clone(), password.clone()),
        };
        // As in etcd, skip login without a password. The client certificate may identify the user.
        if user.is_empty() || password.is_empty() {
            return Ok(());
        }
        let request = pb::AuthenticateRequest { name: user, password }.encode_to_vec().into();
        let response = self.retry(&self.pool, method, &request, deadline, &mut 0).await;
        match response.and_then(crate::call::decode::<pb::AuthenticateResponse>) {
            Ok(response) => self.token.set(&response.token),
            // With authentication disabled, requests need no token.
            Err(Error::Server(EtcdError::AuthNotEnabled)) => self.token.set(""),
            Err(error) => Err(error),
        }
    }

    /// Returns the client's token, for a forwarded call that is made as the client's own user.
    pub fn token(&self) -> Option<MetadataValue<Ascii>> {
        self.token.current()
    }

    /// Returns whether an RPC that failed with `error` may succeed after renewing the token.
    pub fn needs_token(&self, error: &Error) -> bool {
        match (error, &self.options.credentials) {
            (_, Some(Credentials::Token(_))) => false,
            // Without a password there is nothing to authenticate with.
            (
                Error::Server(EtcdError::UserEmpty),
                Some(Credentials::Password { user, password }),
            ) => !user.is_empty() && !password.is_empty(),
            // This also covers users identified by a client certificate, who only need a retry.
            (Error::Server(EtcdError::InvalidAuthToken | EtcdError::AuthOldRevision), _) => true,
            _ => false,
        }
    }
}
