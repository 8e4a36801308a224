//! RPCs of the Auth service: managing users and roles, and enabling authentication.
//!
//! See `credentials` for how the client itself authenticates.

use prost::Message;
use quoin_api::etcdserverpb as pb;
use quoin_api::rpc::Rpc;

use crate::call::{Method, RetryPolicy};
use crate::{Client, Error};

/// A request of the Auth service.
pub trait AuthRequest: Message + Clone + 'static {
    /// The response type of this request.
    type Response: Message + Default + 'static;
    #[doc(hidden)]
    const PATH: &'static str;
    #[doc(hidden)]
    const IS_READ: bool;
}

macro_rules! requests {
    ($($request:ident => $response:ident $rpc:ident;)+) => {
        $(impl AuthRequest for pb::$request {
            type Response = pb::$response;
            const PATH: &'static str = Rpc::$rpc.path();
            const IS_READ: bool = Rpc::$rpc.is_read();
        })+
    };
}

requests! {
    AuthEnableRequest => AuthEnableResponse AuthEnable;
    AuthDisableRequest => AuthDisableResponse AuthDisable;
    AuthStatusRequest => AuthStatusResponse AuthStatus;
    AuthUserAddRequest => AuthUserAddResponse UserAdd;
    AuthUserGetRequest => AuthUserGetResponse UserGet;
    AuthUserListRequest => AuthUserListResponse UserList;
    AuthUserDeleteRequest => AuthUserDeleteResponse UserDelete;
    AuthUserChangePasswordRequest => AuthUserChangePasswordResponse UserChangePassword;
    AuthUserGrantRoleRequest => AuthUserGrantRoleResponse UserGrantRole;
    AuthUserRevokeRoleRequest => AuthUserRevokeRoleResponse UserRevokeRole;
    AuthRoleAddRequest => AuthRoleAddResponse RoleAdd;
    AuthRoleGetRequest => AuthRoleGetResponse RoleGet;
    AuthRoleListRequest => AuthRoleListResponse RoleList;
    AuthRoleDeleteRequest => AuthRoleDeleteResponse RoleDelete;
    AuthRoleGrantPermissionRequest => AuthRoleGrantPermissionResponse RoleGrantPermission;
    AuthRoleRevokePermissionRequest => AuthRoleRevokePermissionResponse RoleRevokePermission;
}

impl Client {
    /// Sends a request to the Auth service, to read or change users, roles or the auth status.
    pub async fn auth<R: AuthRequest>(&self, request: R) -> Result<R::Response, Error> {
        let retry =
            if R::IS_READ { RetryPolicy::IfUnavailable } else { RetryPolicy::IfUnprocessed };
        self.unary(&self.pool, Method::new(R::PATH, retry), request).await
    }
}
