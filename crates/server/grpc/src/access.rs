//! Identifies the caller of an RPC and checks its permissions while authentication is enabled.
//!
//! The table in `methods` declares a requirement for every method, so none is left open by
//! omission. `quoin_store::PermissionChecker` checks key permissions: at apply time for requests
//! that go through the log, and against the view being read for the others.
//!
//! See `quoin_auth` for passwords and tokens.

use std::time::{Duration, Instant};

use http::HeaderMap;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::{InternalRaftRequest, RequestHeader};
use quoin_api::metadata::{STATUS_PASSWORD, STATUS_USER};
use quoin_api::rpc::{Privilege, Rpc};
use quoin_auth::TokenScope;
use quoin_log as log;
use quoin_store::{Auth, RequestUser, View};
use tonic::metadata::MetadataMap;

use super::audit::RpcAudit;
use super::{Caller, Reply, Services};

/// How long a request waits for this member to recognize its auth token. A log entry creates the
/// token, and another member may have applied that entry first.
const TOKEN_WAIT_MAX: Duration = Duration::from_secs(1);
/// How often a waiting request checks whether its token is recognized.
const TOKEN_POLL: Duration = Duration::from_millis(5);
/// Election timeouts within which a member that has lost its quorum notices that it has no leader.
const LEADER_LOSS_ELECTIONS: u32 = 3;
/// How often a login that waits for a read index checks whether the leader is lost.
const LEADER_POLL: Duration = Duration::from_millis(20);
/// How long a status request waits for this member to apply all password changes.
const STATUS_CONFIRM_WAIT: Duration = Duration::from_millis(500);

/// Returns whether an RPC accepts a token that was issued without a quorum. The KV pipeline decides
/// for its own RPCs.
///
/// The password behind such a token may have been replaced in an entry that this member has not
/// applied. A write could commit after that entry, and a watch could deliver later changes. A
/// snapshot holds one state.
pub(super) fn is_single_read(rpc: Rpc) -> bool {
    rpc.is_served_early()
        || matches!(rpc, Rpc::Snapshot | Rpc::RangeStream | Rpc::Clients)
        || matches!(rpc, Rpc::Browse | Rpc::Search | Rpc::RevisionAt | Rpc::RevisionTimes)
}

impl Services {
    /// Rejects a caller that does not meet a method's requirement.
    pub(super) async fn admit(&self, caller: &Caller, privilege: Privilege) -> Result<(), Error> {
        if !self.member.peek().auth().is_enabled() {
            return Ok(());
        }

        self.await_token(caller).await;
        match privilege {
            Privilege::Anyone | Privilege::PerRequest => Ok(()),
            Privilege::User => self.require_user(caller),
            Privilege::Root => self.require_root(caller, &self.member.peek()),
        }
    }

    /// Rejects a caller without the `root` role in `view`, if that has authentication enabled.
    pub(super) fn require_root(&self, caller: &Caller, view: &View) -> Result<(), Error> {
        view.access(&self.user_of(caller, view.auth())?).check_root()
    }

    /// Authenticates a status request by the password in its metadata, unless it has a token.
    ///
    /// A login is a Raft entry, so no token can be issued without a quorum. The password is checked
    /// against local state only, so it grants access to nothing but the member's status, its member
    /// list, the members' states and the witness's status.
    pub(super) async fn with_password(&self, caller: Caller, headers: &HeaderMap) -> Reply<Caller> {
        if !headers.contains_key(STATUS_USER) {
            return Ok(caller);
        }
        let has_user = caller.token.is_some() && self.require_user(&caller).is_ok();
        if has_user || !self.member.peek().auth().is_enabled() {
            return Ok(caller);
        }

        // A member with a hung disk has a leader, but cannot catch up with it.
        tokio::time::timeout(STATUS_CONFIRM_WAIT, self.confirm_passwords()).await.ok();
        let view = self.member.view();
        if !view.auth().is_enabled() {
            return Ok(caller);
        }

        let metadata = MetadataMap::from_headers(headers.clone());
        let text = |name| String::from_utf8(metadata.get_bin(name)?.to_bytes().ok()?.into()).ok();
        let (name, password) = text(STATUS_USER).zip(text(STATUS_PASSWORD)).unwrap_or_default();

        let checked = self.auth.check_password(view.auth(), &name, &password).await;
        let checked = checked.map_err(|error| {
            log::warn!("invalid authentication was requested",
                "user" => name.clone(), "error" => error.to_string());
            error.into()
        });

        RpcAudit::for_password(&caller, &name).end(&checked);
        checked.map(|_| Caller { token: None, password_user: Some(name.into()), ..caller })
    }

    /// Waits until this member has applied every password change, or has no leader to ask. Returns
    /// the scope that a login against the local state then gets.
    ///
    /// That scope is `Full` after a read index, and `LocalReads` (only single reads of this
    /// member's state) without a leader.
    pub(super) async fn confirm_passwords(&self) -> Result<TokenScope, Error> {
        let member = &self.member;
        if member.leader() == 0 {
            return Ok(TokenScope::LocalReads);
        }

        let leader_lost = async {
            while member.leader() != 0 {
                tokio::time::sleep(LEADER_POLL).await;
            }
        };
        let election_timeout = self.config.election();
        let error = tokio::select! {
            confirmed = member.linearize() => match confirmed {
                Ok(()) => return Ok(TokenScope::Full),
                Err(error) => error,
            },
            _ = tokio::time::timeout(election_timeout * LEADER_LOSS_ELECTIONS, leader_lost) => {
                Error::Timeout
            }
        };

        // A learner never campaigns, so it can remember a leader that is long gone.
        let has_no_leader = member.leader() == 0 || member.is_learner();
        if has_no_leader { Ok(TokenScope::LocalReads) } else { Err(error) }
    }

    /// Requires the caller to have the `root` role if authentication is enabled.
    ///
    /// # Errors
    /// Fails for any other caller.
    pub async fn admit_root(&self, caller: &Caller) -> Result<(), Error> {
        self.admit(caller, Privilege::Root).await
    }

    /// Returns the user identified by the caller's token or certificate.
    ///
    /// # Errors
    /// Fails if authentication is enabled and the caller is anonymous or has an invalid token.
    pub async fn authenticated(&self, caller: &Caller) -> Result<RequestUser, Error> {
        self.admit(caller, Privilege::User).await?;
        self.user_of(caller, self.member.peek().auth())
    }

    /// Counts a request from outside the gRPC API against the rate limit of an authenticated user.
    ///
    /// # Errors
    /// Fails if the user is over the limit.
    pub fn throttle(&self, user: &RequestUser) -> Result<(), Error> {
        // The user is already authenticated, and a common name is accepted without a token.
        let common_name = Some(user.name.as_str().into());
        self.allow_user(&Caller { common_name, ..Caller::default() })
    }

    /// Rejects an anonymous caller if authentication is enabled.
    pub(super) fn require_user(&self, caller: &Caller) -> Result<(), Error> {
        let view = self.member.peek();
        let user = self.user_of(caller, view.auth())?;
        let is_anonymous = view.auth().is_enabled() && user == RequestUser::default();
        if is_anonymous { Err(Error::UserEmpty) } else { Ok(()) }
    }

    /// Returns the caller's user, or the anonymous user if authentication is disabled.
    pub(super) fn user_of(&self, caller: &Caller, auth: &Auth) -> Result<RequestUser, Error> {
        if !auth.is_enabled() {
            return Ok(RequestUser::default());
        }

        let user =
            match (&caller.token, caller.password_user.as_ref().or(caller.common_name.as_ref())) {
                (Some(token), _) => self.user_of_token(caller, token, auth),
                (None, Some(name)) => {
                    Ok(RequestUser { name: name.to_string(), auth_revision: auth.revision() })
                }
                (None, None) => Ok(RequestUser::default()),
            }?;

        // The audit record names the user that the call was authorized as.
        quoin_runtime::audit::update(|record| record.user(&user.name));
        let has_login = caller.token.is_some() || caller.password_user.is_some();
        if has_login && let Some(client) = &caller.client {
            client.note_user(&user.name);
        }
        Ok(user)
    }

    /// Returns the user of a token. A `LocalReads` token was issued without a quorum, so its
    /// password may be outdated, and only a single read accepts it.
    fn user_of_token(
        &self,
        caller: &Caller,
        token: &str,
        auth: &Auth,
    ) -> Result<RequestUser, Error> {
        match self.auth.user_of(token, auth)? {
            (user, TokenScope::Full) => Ok(user),
            (user, TokenScope::LocalReads) if caller.is_single_read => Ok(user),
            // Clients log in again after `InvalidAuthToken`, which helps only if there is a leader.
            (_, TokenScope::LocalReads) if self.member.leader() == 0 => Err(Error::NoLeader),
            (_, TokenScope::LocalReads) => Err(Error::InvalidAuthToken),
        }
    }

    /// Checks the caller's read permission against the same view that serves the read.
    pub(super) fn check_read(
        &self,
        caller: &Caller,
        view: &View,
        check: impl FnOnce(quoin_store::PermissionChecker<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if !view.auth().is_enabled() {
            return Ok(());
        }

        let user = self.user_of(caller, view.auth())?;
        check(view.access(&user))?;
        // A signed token may carry an auth revision that this member has not applied yet.
        if user.auth_revision > view.auth().revision() {
            return Err(Error::AuthOldRevision);
        }
        Ok(())
    }

    /// Adds a header with the caller's user name and auth revision to a Raft request.
    pub(super) fn with_auth_header(
        &self,
        caller: &Caller,
        request: InternalRaftRequest,
    ) -> Result<InternalRaftRequest, Error> {
        let RequestUser { name, auth_revision } =
            self.user_of(caller, self.member.peek().auth())?;
        let header = Some(RequestHeader { id: 0, username: name, auth_revision });
        Ok(InternalRaftRequest { header, ..request })
    }

    /// Returns whether the caller has a token that this member does not recognize yet.
    pub(super) fn waits_for_token(&self, caller: &Caller) -> bool {
        let Some(token) = &caller.token else { return false };
        let view = self.member.peek();
        view.auth().is_enabled()
            && (!self.auth.can_validate(token) || self.auth.is_ahead(token, view.auth()))
    }

    /// Waits up to `TOKEN_WAIT_MAX` for this member to recognize the caller's token.
    pub(super) async fn await_token(&self, caller: &Caller) {
        let Some(token) = &caller.token else { return };
        let started = Instant::now();
        // A JWT may be based on a password that this member has not applied yet.
        while self.auth.is_ahead(token, self.member.peek().auth())
            && started.elapsed() < TOKEN_WAIT_MAX
        {
            tokio::time::sleep(TOKEN_POLL).await;
        }

        // A simple token becomes valid when this member applies the entry of its login.
        let Some(entry) = self.auth.issuing_index(token) else { return };
        let mut was_applied = false;
        while !self.auth.can_validate(token) && !was_applied && started.elapsed() < TOKEN_WAIT_MAX {
            // The authenticator learns of a token slightly after the applied index advances, so
            // sleep once more after the entry is applied.
            let (_, applied_index) = self.member.indexes();
            was_applied = applied_index >= entry;
            tokio::time::sleep(TOKEN_POLL).await;
        }
    }
}
