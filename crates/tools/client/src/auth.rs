//! Calls about users, roles and whether they count.
//!
//! Not here: how the client itself proves who it is (see `credentials`).

use prost::Message;
use quoin_api::etcdserverpb as pb;
use quoin_api::rpc::Rpc;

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
    /// Asks about users and roles, or changes them.
    pub async fn auth<R: AuthRequest>(&self, request: R) -> Result<R::Response, Error> {
        let repeat = if R::IS_READ { Repeat::IfUnavailable } else { Repeat::IfRefused };
        self.unary(&self.pool, Method::new(R::PATH, repeat), request).await
    }
}
