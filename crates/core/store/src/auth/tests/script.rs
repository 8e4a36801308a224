//! Applies sequences of auth requests and compares each result and auth revision with etcd's.

use super::*;

struct Script {
    store: Store,
    user: RequestUser,
}

impl Script {
    fn new() -> Self {
        Self { store: Store::new(), user: RequestUser::default() }
    }

    fn run(&mut self, request: InternalRaftRequest) -> Result<AuthReply, Error> {
        let RequestUser { name, auth_revision } = self.user.clone();
        let header = Some(RequestHeader { id: 1, username: name, auth_revision });
        let entry = Bytes::from(InternalRaftRequest { header, ..request }.encode_to_vec());
        let index = self.store.applied().index + 1;
        let applied = self.store.apply_for(index, 1, EntryData::Normal(&entry), |_| true).unwrap();
        match applied.reply()? {
            EntryReply::Auth(_, reply) => Ok(reply),
            _ => Ok(AuthReply::Done),
        }
    }

    /// Applies `request`, then asserts its result and the new auth revision.
    fn check(
        &mut self,
        request: InternalRaftRequest,
        expected: Result<AuthReply, Error>,
        revision: u64,
    ) {
        let text = format!("{request:?}");
        assert_eq!(
            (self.run(request), self.store.auth().revision()),
            (expected, revision),
            "{text}"
        );
    }
}

fn empty() -> InternalRaftRequest {
    InternalRaftRequest::default()
}

fn add_user(name: &str) -> InternalRaftRequest {
    let (name, hashed_password) = (name.to_owned(), "aGFzaA==".to_owned());
    let request = AuthUserAddRequest { name, hashed_password, ..Default::default() };
    InternalRaftRequest { auth_user_add: Some(request), ..empty() }
}

fn add_role(name: &str) -> InternalRaftRequest {
    let auth_role_add = Some(AuthRoleAddRequest { name: name.to_owned() });
    InternalRaftRequest { auth_role_add, ..empty() }
}

fn grant_role(user: &str, role: &str) -> InternalRaftRequest {
    let (user, role) = (user.to_owned(), role.to_owned());
    let auth_user_grant_role = Some(AuthUserGrantRoleRequest { user, role });
    InternalRaftRequest { auth_user_grant_role, ..empty() }
}

fn revoke_role(name: &str, role: &str) -> InternalRaftRequest {
    let (name, role) = (name.to_owned(), role.to_owned());
    let auth_user_revoke_role = Some(AuthUserRevokeRoleRequest { name, role });
    InternalRaftRequest { auth_user_revoke_role, ..empty() }
}

fn grant(name: &str, perm: Option<Permission>) -> InternalRaftRequest {
    let request = AuthRoleGrantPermissionRequest { name: name.to_owned(), perm };
    InternalRaftRequest { auth_role_grant_permission: Some(request), ..empty() }
}

fn permission(key: &'static str, range_end: &'static str, kind: Type) -> Permission {
    Permission { perm_type: kind.into(), key: key.into(), range_end: range_end.into() }
}

fn delete_user(name: &str) -> InternalRaftRequest {
    let auth_user_delete = Some(AuthUserDeleteRequest { name: name.to_owned() });
    InternalRaftRequest { auth_user_delete, ..empty() }
}

fn delete_role(role: &str) -> InternalRaftRequest {
    let auth_role_delete = Some(AuthRoleDeleteRequest { role: role.to_owned() });
    InternalRaftRequest { auth_role_delete, ..empty() }
}

fn enable() -> InternalRaftRequest {
    InternalRaftRequest { auth_enable: Some(AuthEnableRequest {}), ..empty() }
}

fn put(key: &'static str) -> InternalRaftRequest {
    let put = Some(PutRequest { key: key.into(), ..Default::default() });
    InternalRaftRequest { put, ..empty() }
}

/// Creates the users `root` and `u` and the role `r`, then enables authentication.
fn prepared() -> Script {
    const DONE: Result<AuthReply, Error> = Ok(AuthReply::Done);
    let mut script = Script::new();
    script.check(enable(), Err(Error::RootUserNotExist), 1);
    script.check(add_user("root"), DONE, 2);
    script.check(add_user("root"), Err(Error::UserAlreadyExists), 2);
    script.check(add_user(""), Err(Error::UserEmpty), 2);
    script.check(enable(), Err(Error::RootRoleNotExist), 2);
    script.check(grant_role("root", "root"), DONE, 3);
    script.check(grant_role("root", "root"), DONE, 3);
    script.check(grant_role("root", "r"), Err(Error::RoleNotFound), 3);
    script.check(grant_role("u", "root"), Err(Error::UserNotFound), 3);
    script.check(add_role(""), Err(Error::RoleEmpty), 3);
    script.check(add_role("r"), DONE, 4);
    script.check(add_role("r"), Err(Error::RoleAlreadyExists), 4);
    script.check(grant("r", None), Err(Error::PermissionNotGiven), 4);
    let reversed = permission("b", "a", Type::Read);
    script.check(grant("r", Some(reversed)), Err(Error::InvalidAuthManagement), 4);
    let read = permission("a", "c", Type::Read);
    script.check(grant("s", Some(read.clone())), Err(Error::RoleNotFound), 4);
    script.check(grant("r", Some(read)), DONE, 5);
    script.check(grant("r", Some(permission("a", "c", Type::Write))), DONE, 6);
    script.check(add_user("u"), DONE, 7);
    script.check(grant_role("u", "r"), DONE, 8);
    script.check(enable(), DONE, 8);
    script
}

#[test]
fn only_effective_changes_increment_the_revision() {
    let mut script = prepared();
    script.check(enable(), Err(Error::UserEmpty), 8);
    script.user = RequestUser { name: "root".to_owned(), auth_revision: 8 };
    script.check(enable(), Ok(AuthReply::Done), 8);
    script.check(delete_user("root"), Err(Error::InvalidAuthManagement), 8);
    script.check(delete_role("root"), Err(Error::InvalidAuthManagement), 8);
    script.check(revoke_role("root", "root"), Err(Error::InvalidAuthManagement), 8);
    script.check(revoke_role("root", "r"), Err(Error::RoleNotGranted), 8);
    script.check(delete_role("r"), Ok(AuthReply::Done), 9);
    script.check(revoke_role("u", "r"), Err(Error::RoleNotGranted), 9);
    let auth_role_get = Some(AuthRoleGetRequest { role: "root".to_owned() });
    let role_get = InternalRaftRequest { auth_role_get, ..empty() };
    script.check(role_get.clone(), Err(Error::RoleNotFound), 9);
    script.check(add_role("root"), Ok(AuthReply::Done), 10);
    let all = AuthReply::Permissions(vec![permission("", "\0", Type::Readwrite)]);
    script.check(role_get, Ok(all), 10);
    let disable = InternalRaftRequest { auth_disable: Some(AuthDisableRequest {}), ..empty() };
    script.check(disable.clone(), Ok(AuthReply::Done), 11);
    script.check(disable, Ok(AuthReply::Done), 11);
    script.check(delete_user("root"), Ok(AuthReply::Done), 12);
}

#[test]
fn apply_enforces_the_permissions_of_the_entry_user() {
    let mut script = prepared();
    script.check(put("b"), Err(Error::UserEmpty), 8);
    script.user = RequestUser { name: "u".to_owned(), auth_revision: 8 };
    script.check(put("b"), Ok(AuthReply::Done), 8);
    script.check(put("c"), Err(Error::PermissionDenied), 8);
    script.check(add_user("v"), Err(Error::PermissionDenied), 8);
    let auth_user_get = |name: &str| {
        let auth_user_get = Some(AuthUserGetRequest { name: name.to_owned() });
        InternalRaftRequest { auth_user_get, ..empty() }
    };
    script.check(auth_user_get("u"), Ok(AuthReply::Names(vec!["r".to_owned()])), 8);
    script.check(auth_user_get("root"), Err(Error::PermissionDenied), 8);
    script.user.auth_revision = 7;
    let before = script.store.applied().index;
    script.check(put("b"), Err(Error::AuthOldRevision), 8);
    // A rejected entry still advances the applied index.
    assert_eq!(script.store.applied().index, before + 1);
}

/// etcd 3.4 logs plaintext passwords, and every quoin member must derive the same hash.
#[test]
fn plaintext_password_is_hashed_deterministically() {
    let add = |name: &str| {
        let (name, password) = (name.to_owned(), "secret".to_owned());
        let request = AuthUserAddRequest { name, password, ..Default::default() };
        InternalRaftRequest { auth_user_add: Some(request), ..empty() }
    };
    let hash = |name: &str| {
        let mut script = Script::new();
        script.run(add(name)).unwrap();
        let Some(Password::Hash(hash)) = script.store.auth().password(name) else { panic!() };
        String::from_utf8(hash.to_vec()).unwrap()
    };
    assert_eq!(hash("u"), hash("u"));
    assert_ne!(hash("u"), hash("v"));
    assert!(bcrypt::verify("secret", &hash("u")).unwrap());
}

#[test]
fn checkpoint_preserves_users_and_roles() {
    use std::path::Path;

    use quoin_vfs::{FileSystem, MemFs};

    let (fs, dir, mut script) = (MemFs::new(), Path::new("d"), prepared());
    fs.create_dir_all(dir).unwrap();
    script.store.checkpoint(crate::StoredConfState::default()).write(&fs, dir).unwrap();
    let loaded = crate::Checkpoint::load_newest(&fs, dir).unwrap().unwrap();
    assert_eq!(loaded.store.auth(), script.store.auth());
}
