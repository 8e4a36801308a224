//! Calls about users, roles and whether they count.
//!
//! Not here: how the client itself proves who it is (see `credentials`).

use prost::Message;
use quoin_api::etcdserverpb as pb;

use crate::call::{Method, Repeat};
use crate::{Client, Error};

/// A request of the Auth service.
pub trait AuthRequest: Message + Clone + 'static {
    /// What the server answers.
    type Response: Message + Default + 'static;
    #[doc(hidden)]
    const PATH: &'static str;
    #[doc(hidden)]
    const IS_READ: bool;
}

macro_rules! requests {
    ($($request:ident => $response:ident $method:literal $is_read:literal;)+) => {
        $(impl AuthRequest for pb::$request {
            type Response = pb::$response;
            const PATH: &'static str = concat!("/etcdserverpb.Auth/", $method);
            const IS_READ: bool = $is_read;
        })+
    };
}

requests! {
    AuthEnableRequest => AuthEnableResponse "AuthEnable" false;
    AuthDisableRequest => AuthDisableResponse "AuthDisable" false;
    AuthStatusRequest => AuthStatusResponse "AuthStatus" true;
    AuthUserAddRequest => AuthUserAddResponse "UserAdd" false;
    AuthUserGetRequest => AuthUserGetResponse "UserGet" true;
    AuthUserListRequest => AuthUserListResponse "UserList" true;
    AuthUserDeleteRequest => AuthUserDeleteResponse "UserDelete" false;
    AuthUserChangePasswordRequest => AuthUserChangePasswordResponse "UserChangePassword" false;
    AuthUserGrantRoleRequest => AuthUserGrantRoleResponse "UserGrantRole" false;
    AuthUserRevokeRoleRequest => AuthUserRevokeRoleResponse "UserRevokeRole" false;
    AuthRoleAddRequest => AuthRoleAddResponse "RoleAdd" false;
    AuthRoleGetRequest => AuthRoleGetResponse "RoleGet" true;
    AuthRoleListRequest => AuthRoleListResponse "RoleList" true;
    AuthRoleDeleteRequest => AuthRoleDeleteResponse "RoleDelete" false;
    AuthRoleGrantPermissionRequest => AuthRoleGrantPermissionResponse "RoleGrantPermission" false;
    AuthRoleRevokePermissionRequest => AuthRoleRevokePermissionResponse
        "RoleRevokePermission" false;
}

impl Client {
    /// Asks about users and roles, or changes them.
    pub async fn auth<R: AuthRequest>(&self, request: R) -> Result<R::Response, Error> {
        let repeat = if R::IS_READ { Repeat::IfUnavailable } else { Repeat::IfRefused };
        self.unary(&self.pool, Method::new(R::PATH, repeat), request).await
    }
}
