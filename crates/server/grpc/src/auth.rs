//! The Auth service: users, roles and login tokens.
//!
//! Every request goes through the Raft log, as in etcd, and the caller's permissions are checked
//! when the entry is applied. The exception is `AuthStatus` up to cluster version 3.4.

use std::sync::Arc;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::*;
use quoin_log as log;
use quoin_store::{AuthReply, ClusterVersion, EntryReply, Password};
use tonic::Status;

use super::{Caller, Reply, Services};

macro_rules! changes {
    ($($name:ident $request:ident $response:ident $field:ident;)+) => {$(
        pub(super) async fn $name(
            services: &Arc<Services>,
            request: $request,
            caller: Caller,
        ) -> Reply<$response> {
            let entry = InternalRaftRequest { $field: Some(request), ..Default::default() };
            let (header, _) = propose_as(services, &caller, entry).await?;
            Ok($response { header })
        }
    )+};
}

changes! {
    enable AuthEnableRequest AuthEnableResponse auth_enable;
    disable AuthDisableRequest AuthDisableResponse auth_disable;
    delete_user AuthUserDeleteRequest AuthUserDeleteResponse auth_user_delete;
    grant_role AuthUserGrantRoleRequest AuthUserGrantRoleResponse auth_user_grant_role;
    revoke_role AuthUserRevokeRoleRequest AuthUserRevokeRoleResponse auth_user_revoke_role;
    add_role AuthRoleAddRequest AuthRoleAddResponse auth_role_add;
    delete_role AuthRoleDeleteRequest AuthRoleDeleteResponse auth_role_delete;
    grant_permission AuthRoleGrantPermissionRequest AuthRoleGrantPermissionResponse
        auth_role_grant_permission;
    revoke_permission AuthRoleRevokePermissionRequest AuthRoleRevokePermissionResponse
        auth_role_revoke_permission;
}

pub(super) async fn status(
    services: &Arc<Services>,
    request: AuthStatusRequest,
    caller: Caller,
) -> Reply<AuthStatusResponse> {
    // A cluster whose version is not yet decided may have an etcd 3.4 too.
    let version = services.member.peek().membership().version();
    if version <= Some(ClusterVersion::UNDECIDED) || allows_etcd_3_4(services).await {
        return read_status(services, &caller).await;
    }

    let entry = InternalRaftRequest { auth_status: Some(request), ..Default::default() };
    let (header, reply) = propose_as(services, &caller, entry).await?;
    let (enabled, auth_revision) = match reply {
        AuthReply::Status { is_enabled, revision } => (is_enabled, revision),
        _ => Default::default(),
    };
    Ok(AuthStatusResponse { header, enabled, auth_revision })
}

/// Serves `AuthStatus` as a linearizable read. It needs no permission, but a token must be valid.
async fn read_status(services: &Services, caller: &Caller) -> Reply<AuthStatusResponse> {
    services.allow_user(caller)?;
    services.member.linearize().await?;

    let view = services.member.view();
    let auth = view.auth();
    services.user_of(caller, auth)?;
    let header = Some(services.member.header(view.revision()));
    Ok(AuthStatusResponse { header, enabled: auth.is_enabled(), auth_revision: auth.revision() })
}

pub(super) async fn authenticate(
    services: &Arc<Services>,
    request: AuthenticateRequest,
    _: Caller,
) -> Reply<AuthenticateResponse> {
    let AuthenticateRequest { name, password } = request;
    services.member.linearize().await?;
    loop {
        let view = services.member.view();
        let checked = services.auth.check_password(view.auth(), &name, &password).await;
        let checked = checked.inspect_err(|error| {
            if *error != Error::AuthNotEnabled {
                log::warn!("invalid authentication was requested",
                    "user" => name.clone(), "error" => error.to_string());
            }
        })?;

        // The password was verified above and is kept out of the log entry.
        let user = name.clone();
        let prefix = services.auth.new_prefix()?;
        let request = InternalAuthenticateRequest {
            name: user,
            simple_token: prefix.clone(),
            ..Default::default()
        };
        let entry = InternalRaftRequest { authenticate: Some(request), ..Default::default() };
        let (header, reply) = propose(services, entry).await?;
        let AuthReply::Authenticated { index, revision } = reply else {
            return Err(super::unexpected(&EntryReply::Auth(0, reply)));
        };

        // Retry if the auth revision moved: the password may have changed before the entry was
        // applied.
        if revision == checked {
            let token = services.auth.token(&name, &prefix, index, view.auth())?;
            return Ok(AuthenticateResponse { header, token });
        }
        log::info!("revision when password checked became stale; retrying");
    }
}

pub(super) async fn add_user(
    services: &Arc<Services>,
    mut request: AuthUserAddRequest,
    caller: Caller,
) -> Reply<AuthUserAddResponse> {
    let has_password = request.options.is_none_or(|options| !options.no_password);
    // Keep the plaintext out of the log, unless an etcd 3.4 member needs it.
    if has_etcd_3_4(services).await {
        request.hashed_password.clear();
    } else if has_password {
        let password = take_password(services, &mut request.password)?;
        request.hashed_password = hash(services, &caller, &password).await?;
    }

    let entry = InternalRaftRequest { auth_user_add: Some(request), ..Default::default() };
    let (header, _) = propose_as(services, &caller, entry).await?;
    Ok(AuthUserAddResponse { header })
}

pub(super) async fn change_password(
    services: &Arc<Services>,
    mut request: AuthUserChangePasswordRequest,
    caller: Caller,
) -> Reply<AuthUserChangePasswordResponse> {
    // Keep the plaintext out of the log, unless an etcd 3.4 member needs it.
    if has_etcd_3_4(services).await {
        if request.password.is_empty() && !request.hashed_password.is_empty() {
            return Err(Status::failed_precondition(
                "etcdserver: a member may run etcd 3.4, which has no hashed passwords; send the \
                 password",
            ));
        }
        request.hashed_password.clear();
    } else if !request.password.is_empty() || !request.hashed_password.is_empty() {
        let password = take_password(services, &mut request.password)?;
        if !password.is_empty() {
            request.hashed_password = hash(services, &caller, &password).await?;
        }
    }

    let name = request.name.clone();
    let auth_user_change_password = Some(request);
    let entry = InternalRaftRequest { auth_user_change_password, ..Default::default() };
    let (header, _) = propose_as(services, &caller, entry).await?;

    // Apply leaves such a user without a password, as in etcd. A check before the proposal could
    // see an outdated user.
    if matches!(services.member.view().auth().password(&name), Some(Password::None)) {
        return Err(Status::failed_precondition(
            "etcdserver: the user was added without a password and cannot get one; delete the user \
             and add it again",
        ));
    }
    Ok(AuthUserChangePasswordResponse { header })
}

pub(super) async fn user(
    services: &Arc<Services>,
    request: AuthUserGetRequest,
    caller: Caller,
) -> Reply<AuthUserGetResponse> {
    let entry = InternalRaftRequest { auth_user_get: Some(request), ..Default::default() };
    let (header, roles) = names(services, &caller, entry).await?;
    Ok(AuthUserGetResponse { header, roles })
}

pub(super) async fn users(
    services: &Arc<Services>,
    request: AuthUserListRequest,
    caller: Caller,
) -> Reply<AuthUserListResponse> {
    let entry = InternalRaftRequest { auth_user_list: Some(request), ..Default::default() };
    let (header, users) = names(services, &caller, entry).await?;
    Ok(AuthUserListResponse { header, users })
}

pub(super) async fn role(
    services: &Arc<Services>,
    request: AuthRoleGetRequest,
    caller: Caller,
) -> Reply<AuthRoleGetResponse> {
    let entry = InternalRaftRequest { auth_role_get: Some(request), ..Default::default() };
    let (header, reply) = propose_as(services, &caller, entry).await?;
    let perm = match reply {
        AuthReply::Permissions(permissions) => permissions,
        _ => Vec::new(),
    };
    Ok(AuthRoleGetResponse { header, perm })
}

pub(super) async fn roles(
    services: &Arc<Services>,
    request: AuthRoleListRequest,
    caller: Caller,
) -> Reply<AuthRoleListResponse> {
    let entry = InternalRaftRequest { auth_role_list: Some(request), ..Default::default() };
    let (header, roles) = names(services, &caller, entry).await?;
    Ok(AuthRoleListResponse { header, roles })
}

/// Returns whether etcd 3.4 may apply the log, now or after a rollback.
///
/// It crashes on `AuthStatus`.
async fn allows_etcd_3_4(services: &Services) -> bool {
    let version = services.member.peek().membership().version();
    match version {
        Some(version) if version > ClusterVersion::UNDECIDED => version.allows_etcd_3_4(),
        Some(_) | None => services.changes.health().peers.may_run_etcd_3_4().await,
    }
}

/// Returns whether a member may run etcd 3.4 now. It ignores a hashed password, so entries carry
/// the plaintext password, as its own do.
async fn has_etcd_3_4(services: &Services) -> bool {
    may_return_to_etcd_3_4(services) && services.changes.health().peers.may_run_etcd_3_4().await
}

fn may_return_to_etcd_3_4(services: &Services) -> bool {
    let version = services.member.peek().membership().version();
    version.is_none_or(|it| it <= ClusterVersion::UNDECIDED || it.allows_etcd_3_4())
}

/// Takes the password out of a request that will carry its hash.
///
/// An etcd 3.4 that applied the entry later would let the user log in without a password. It gets a
/// random one instead, which later versions of etcd ignore.
fn take_password(services: &Services, password: &mut String) -> Result<String, Error> {
    let needs_decoy = may_return_to_etcd_3_4(services);
    let decoy = if needs_decoy { quoin_auth::random_password()? } else { String::new() };
    Ok(std::mem::replace(password, decoy))
}

/// Hashes a new password. Hashing is expensive, so the caller's permission is checked first.
async fn hash(services: &Arc<Services>, caller: &Caller, password: &str) -> Reply<String> {
    let check = || {
        let view = services.member.view();
        view.access(&services.user_of(caller, view.auth())?).check_root()
    };

    if check().is_err() {
        // Charge the rate limit here, because a rejected request never reaches `propose_as`.
        services.allow_user(caller)?;
        // This member may not have applied the caller's latest permissions yet.
        services.member.linearize().await?;
        check()?;
    }
    Ok(services.auth.hash(password).await?)
}

/// Proposes an auth query whose reply is a list of user or role names.
async fn names(
    services: &Arc<Services>,
    caller: &Caller,
    entry: InternalRaftRequest,
) -> Reply<(Option<ResponseHeader>, Vec<String>)> {
    let (header, reply) = propose_as(services, caller, entry).await?;
    match reply {
        AuthReply::Names(names) => Ok((header, names)),
        _ => Ok((header, Vec::new())),
    }
}

/// Checks the caller's rate limit, then proposes an auth request on the caller's behalf.
async fn propose_as(
    services: &Arc<Services>,
    caller: &Caller,
    entry: InternalRaftRequest,
) -> Reply<(Option<ResponseHeader>, AuthReply)> {
    services.allow_auth(caller, &entry)?;
    propose(services, services.with_auth_header(caller, entry)?).await
}

async fn propose(
    services: &Arc<Services>,
    entry: InternalRaftRequest,
) -> Reply<(Option<ResponseHeader>, AuthReply)> {
    match services.member.propose(entry).await?.reply()? {
        EntryReply::Auth(revision, reply) => Ok((Some(services.member.header(revision)), reply)),
        other => Err(super::unexpected(&other)),
    }
}
