//! Who calls, and what that needs, while authentication is on.
//!
//! Every method names what it needs (`methods`), so that none is open because nobody thought of it.
//! What depends on the keys of a request is decided by `quoin_store::Access`: for entries when they
//! are applied, for others on the view from which they are answered.
//!
//! Not here: passwords and tokens (`quoin_auth`).

use std::time::{Duration, Instant};

use http::HeaderMap;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::{InternalRaftRequest, RequestHeader};
use quoin_api::metadata::{STATUS_PASSWORD, STATUS_USER};
use quoin_api::rpc::Privilege;
use quoin_log as log;
use quoin_store::{Auth, RequestUser, View};
use tonic::metadata::MetadataMap;

use super::audit::Audit;
use super::{Caller, Reply, Services};

/// How long a request waits until this member knows the token that it brings: an entry gives it,
/// and another member may have applied that first.
const TOKEN_WAIT_MAX: Duration = Duration::from_secs(1);
/// How often it looks.
const TOKEN_POLL: Duration = Duration::from_millis(5);

impl Services {
    /// Refuses a caller that may not use a method.
    pub(super) async fn admit(&self, caller: &Caller, privilege: Privilege) -> Result<(), Error> {
        if !self.member.peek().auth().is_enabled() {
            return Ok(());
        }
        self.await_token(caller).await;
        match privilege {
            Privilege::Anyone | Privilege::PerRequest => Ok(()),
            Privilege::User => self.check_somebody(caller),
            Privilege::Root => {
                let view = self.member.peek();
                view.access(&self.user_of(caller, view.auth())?).check_root()
            }
        }
    }

    /// Authenticates a status request by the password in its metadata, if there is no leader.
    ///
    /// A login is a Raft entry, so no token can be issued without a quorum. The password is checked
    /// against local state, which is why it grants nothing but the member's status.
    pub(super) async fn with_password(&self, caller: Caller, headers: &HeaderMap) -> Reply<Caller> {
        if !headers.contains_key(STATUS_USER) || self.member.leader() != 0 {
            return Ok(caller);
        }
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
        Audit::of_password(&caller, &name).end(&checked);
        checked.map(|_| Caller { token: None, password_user: Some(name.into()), ..caller })
    }

    /// Lets only root pass while authentication is on.
    ///
    /// # Errors
    /// For everybody else.
    pub async fn admit_root(&self, caller: &Caller) -> Result<(), Error> {
        self.admit(caller, Privilege::Root).await
    }

    /// Returns the user that a caller's token or certificate names.
    ///
    /// # Errors
    /// If authentication is on and the caller is anonymous, or its token is invalid.
    pub async fn authenticated(&self, caller: &Caller) -> Result<RequestUser, Error> {
        self.admit(caller, Privilege::User).await?;
        self.user_of(caller, self.member.peek().auth())
    }

    /// Counts a request of another API against the rate limit of an authenticated user.
    ///
    /// # Errors
    /// If the user is over the limit.
    pub fn throttle(&self, user: &RequestUser) -> Result<(), Error> {
        let common_name = Some(user.name.as_str().into());
        self.allow_user(&Caller { common_name, ..Caller::default() })
    }

    /// Refuses a caller of whom nothing is known.
    pub(super) fn check_somebody(&self, caller: &Caller) -> Result<(), Error> {
        let view = self.member.peek();
        let user = self.user_of(caller, view.auth())?;
        let is_nobody = view.auth().is_enabled() && user == RequestUser::default();
        if is_nobody { Err(Error::UserEmpty) } else { Ok(()) }
    }

    /// Returns who calls. While authentication is off that is nobody.
    pub(super) fn user_of(&self, caller: &Caller, auth: &Auth) -> Result<RequestUser, Error> {
        if !auth.is_enabled() {
            return Ok(RequestUser::default());
        }
        let user =
            match (&caller.token, caller.password_user.as_ref().or(caller.common_name.as_ref())) {
                (Some(token), _) => self.auth.user_of(token, auth),
                (None, Some(name)) => {
                    Ok(RequestUser { name: name.to_string(), auth_revision: auth.revision() })
                }
                (None, None) => Ok(RequestUser::default()),
            }?;
        // The audit record names the user that the call was authorized as.
        quoin_runtime::audit::update(|record| record.user(&user.name));
        Ok(user)
    }

    /// Checks a read on the view from which it is answered.
    pub(super) fn check_read(
        &self,
        caller: &Caller,
        view: &View,
        check: impl FnOnce(quoin_store::Access<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if !view.auth().is_enabled() {
            return Ok(());
        }
        let user = self.user_of(caller, view.auth())?;
        check(view.access(&user))?;
        // A signed token may name a revision that this member has not seen.
        if user.auth_revision > view.auth().revision() {
            return Err(Error::AuthOldRevision);
        }
        Ok(())
    }

    /// Returns a request with a header that says who makes it.
    pub(super) fn signed(
        &self,
        caller: &Caller,
        request: InternalRaftRequest,
    ) -> Result<InternalRaftRequest, Error> {
        let RequestUser { name, auth_revision } =
            self.user_of(caller, self.member.peek().auth())?;
        let header = Some(RequestHeader { id: 0, username: name, auth_revision });
        Ok(InternalRaftRequest { header, ..request })
    }

    /// Whether this member may come to know the token of a caller yet.
    pub(super) fn waits_for_token(&self, caller: &Caller) -> bool {
        let Some(token) = &caller.token else { return false };
        self.member.peek().auth().is_enabled() && !self.auth.knows(token)
    }

    /// Waits until it does, for a while.
    pub(super) async fn await_token(&self, caller: &Caller) {
        let Some(token) = &caller.token else { return };
        let Some(entry) = self.auth.entry_of(token) else { return };
        let began = Instant::now();
        let mut was_applied = false;
        while !self.auth.knows(token) && !was_applied && began.elapsed() < TOKEN_WAIT_MAX {
            // What an entry did to users is told a little later than that it is applied.
            was_applied = self.member.indexes().1 >= entry;
            tokio::time::sleep(TOKEN_POLL).await;
        }
    }
}
