//! v2 users and roles: their JSON encoding, updates and permission checks.
//!
//! The JSON matches etcd's byte for byte, because etcd members also read it. An absent list
//! (`null`) therefore differs from an empty one. See `auth` for storage and passwords.

use std::collections::BTreeSet;

use quoin_store::push_json_string;

use super::json::Json;

/// The role with full access.
pub(super) const ROOT: &str = "root";
/// The role of unauthenticated clients.
pub(super) const GUEST: &str = "guest";

/// A list of strings that may be `null` in JSON.
pub(super) type NullableList = Option<Vec<String>>;

/// A stored v2 user, or a request to create or update one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct V2User {
    pub(super) name: String,
    /// The password hash, or the plaintext password in a request. May be empty.
    pub(super) password: String,
    pub(super) roles: NullableList,
    /// Roles to add.
    pub(super) grant: NullableList,
    /// Roles to remove.
    pub(super) revoke: NullableList,
}

/// A stored v2 role, or a request to create or update one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct V2Role {
    pub(super) name: String,
    pub(super) permissions: V2Permissions,
    pub(super) grant: Option<V2Permissions>,
    pub(super) revoke: Option<V2Permissions>,
}

/// The key patterns that a role may read and write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct V2Permissions {
    pub(super) read: NullableList,
    pub(super) write: NullableList,
}

/// The message for an update that conflicts with the stored state, without etcd's `auth: ` prefix.
pub(super) type Conflict = String;

pub(super) fn is_empty(list: &NullableList) -> bool {
    list.as_ref().is_none_or(Vec::is_empty)
}

fn entries(list: &NullableList) -> &[String] {
    list.as_deref().unwrap_or_default()
}

impl V2User {
    /// Decodes a user from JSON. Returns `None` if a field has the wrong type.
    pub(super) fn read(json: &Json) -> Option<Self> {
        check_object(json)?;
        Some(Self {
            name: text(json, "user")?,
            password: text(json, "password")?,
            roles: list(json, "roles")?,
            grant: list(json, "grant")?,
            revoke: list(json, "revoke")?,
        })
    }

    pub(super) fn push(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"{\"user\":");
        push_json_string(out, self.name.as_bytes());
        if !self.password.is_empty() {
            out.extend_from_slice(b",\"password\":");
            push_json_string(out, self.password.as_bytes());
        }
        out.extend_from_slice(b",\"roles\":");
        push_list(out, &self.roles);
        for (name, list) in [("grant", &self.grant), ("revoke", &self.revoke)] {
            if !is_empty(list) {
                out.extend_from_slice(format!(",\"{name}\":").as_bytes());
                push_list(out, list);
            }
        }
        out.push(b'}');
    }

    /// Adds the root role if this is the `root` user.
    pub(super) fn with_root(mut self) -> Self {
        let has_root = entries(&self.roles).iter().any(|role| role == ROOT);
        if self.name == ROOT && !has_root {
            self.roles.get_or_insert_default().push(ROOT.to_owned());
        }
        self
    }

    /// Returns the user with `change` applied. The password in `change` must be hashed or empty.
    pub(super) fn merge(&self, change: &Self) -> Result<Self, Conflict> {
        let password = match change.password.as_str() {
            "" => &self.password,
            hash => hash,
        };

        let mut roles: BTreeSet<&str> = entries(&self.roles).iter().map(String::as_str).collect();
        for role in entries(&change.grant) {
            if !roles.insert(role) {
                return Err(format!("Granting duplicate role {role} for user {}", change.name));
            }
        }
        for role in entries(&change.revoke) {
            if !roles.remove(role.as_str()) {
                return Err(format!("Revoking ungranted role {role} for user {}", change.name));
            }
        }

        Ok(Self {
            name: self.name.clone(),
            password: password.to_owned(),
            roles: Some(roles.into_iter().map(str::to_owned).collect()),
            grant: None,
            revoke: None,
        })
    }
}

impl V2Role {
    /// Returns the built-in root role.
    pub(super) fn root() -> Self {
        Self { name: ROOT.to_owned(), permissions: V2Permissions::all(), ..Self::default() }
    }

    /// Returns the default guest role, which may read and write all keys.
    pub(super) fn guest() -> Self {
        Self { name: GUEST.to_owned(), permissions: V2Permissions::all(), ..Self::default() }
    }

    /// Decodes a role from JSON. Returns `None` if a field has the wrong type.
    pub(super) fn read(json: &Json) -> Option<Self> {
        check_object(json)?;
        let permissions = |name| match json.field(name) {
            None => Some(None),
            Some(json) => V2Permissions::read(json).map(Some),
        };
        Some(Self {
            name: text(json, "role")?,
            permissions: permissions("permissions")?.unwrap_or_default(),
            grant: permissions("grant")?,
            revoke: permissions("revoke")?,
        })
    }

    pub(super) fn push(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"{\"role\":");
        push_json_string(out, self.name.as_bytes());
        out.extend_from_slice(b",\"permissions\":");
        self.permissions.push(out);
        for (name, permissions) in [("grant", &self.grant), ("revoke", &self.revoke)] {
            if let Some(permissions) = permissions {
                out.extend_from_slice(format!(",\"{name}\":").as_bytes());
                permissions.push(out);
            }
        }
        out.push(b'}');
    }

    /// Returns whether this request grants and revokes nothing, which makes it a request to create
    /// the role.
    pub(super) fn is_new(&self) -> bool {
        [&self.grant, &self.revoke].into_iter().flatten().all(V2Permissions::is_empty)
    }

    /// Returns the role with the grants and revocations of `change` applied.
    pub(super) fn merge(&self, change: &Self) -> Result<Self, Conflict> {
        let mut permissions = self.permissions.clone();
        if let Some(grant) = &change.grant {
            permissions = permissions.grant(grant)?;
        }
        if let Some(revoke) = &change.revoke {
            permissions = permissions.revoke(revoke);
        }
        Ok(Self { name: self.name.clone(), permissions, grant: None, revoke: None })
    }

    /// Returns whether the role may read `key`, or write it if `writes` is set.
    pub(super) fn may_access(&self, key: &[u8], writes: bool) -> bool {
        self.name == ROOT || self.permissions.of(writes).iter().any(|pattern| matches(pattern, key))
    }

    /// Returns whether the role may read or write `key` and all its descendants.
    pub(super) fn may_access_below(&self, key: &[u8], writes: bool) -> bool {
        let mut patterns = self.permissions.of(writes).iter();
        self.name == ROOT || patterns.any(|pattern| pattern.ends_with('*') && matches(pattern, key))
    }
}

fn matches(pattern: &str, key: &[u8]) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => key.starts_with(prefix.as_bytes()),
        None => !pattern.is_empty() && key == pattern.as_bytes(),
    }
}

impl V2Permissions {
    fn all() -> Self {
        let all = Some(vec!["/*".to_owned()]);
        Self { read: all.clone(), write: all }
    }

    fn read(json: &Json) -> Option<Self> {
        check_object(json)?;
        let Some(kv) = json.field("kv") else { return Some(Self::default()) };
        check_object(kv)?;
        Some(Self { read: list(kv, "read")?, write: list(kv, "write")? })
    }

    fn push(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"{\"kv\":{\"read\":");
        push_list(out, &self.read);
        out.extend_from_slice(b",\"write\":");
        push_list(out, &self.write);
        out.extend_from_slice(b"}}");
    }

    pub(super) fn is_empty(&self) -> bool {
        is_empty(&self.read) && is_empty(&self.write)
    }

    fn of(&self, writes: bool) -> &[String] {
        entries(if writes { &self.write } else { &self.read })
    }

    fn grant(&self, more: &Self) -> Result<Self, Conflict> {
        let add = |kind: &str, old: &NullableList, new: &NullableList| {
            let mut all: BTreeSet<String> = entries(old).iter().cloned().collect();
            for pattern in entries(new) {
                if !all.insert(pattern.clone()) {
                    return Err(format!("Granting duplicate {kind} permission {pattern}"));
                }
            }
            Ok(Some(all.into_iter().collect()))
        };
        Ok(Self {
            read: add("read", &self.read, &more.read)?,
            write: add("write", &self.write, &more.write)?,
        })
    }

    /// Removes the patterns in `less`, ignoring any that were not granted.
    fn revoke(&self, less: &Self) -> Self {
        let remove = |old: &NullableList, less: &NullableList| {
            let mut all: BTreeSet<String> = entries(old).iter().cloned().collect();
            for pattern in entries(less) {
                all.remove(pattern);
            }
            Some(all.into_iter().collect())
        };
        Self { read: remove(&self.read, &less.read), write: remove(&self.write, &less.write) }
    }
}

fn check_object(json: &Json) -> Option<()> {
    matches!(json, Json::Object(_) | Json::Null).then_some(())
}

fn text(json: &Json, name: &str) -> Option<String> {
    match json.field(name) {
        None => Some(String::new()),
        Some(Json::Text(text)) => Some(text.clone()),
        Some(_) => None,
    }
}

fn list(json: &Json, name: &str) -> Option<NullableList> {
    let values = match json.field(name) {
        None => return Some(None),
        Some(Json::Array(values)) => values,
        Some(_) => return None,
    };
    let texts = values.iter().map(|value| match value {
        Json::Text(text) => Some(text.clone()),
        Json::Null => Some(String::new()),
        _ => None,
    });
    texts.collect::<Option<Vec<String>>>().map(Some)
}

fn push_list(out: &mut Vec<u8>, list: &NullableList) {
    let Some(texts) = list else { return out.extend_from_slice(b"null") };
    out.push(b'[');
    for (position, text) in texts.iter().enumerate() {
        if position > 0 {
            out.push(b',');
        }
        push_json_string(out, text.as_bytes());
    }
    out.push(b']');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(text: &str) -> Option<V2User> {
        V2User::read(&Json::parse(text.as_bytes()).expect("valid JSON"))
    }

    fn role(text: &str) -> V2Role {
        V2Role::read(&Json::parse(text.as_bytes()).expect("valid JSON")).expect("a valid role")
    }

    #[track_caller]
    fn check_user(given: &str, written: &str) {
        let mut out = Vec::new();
        user(given).expect("a valid user").push(&mut out);
        assert_eq!(String::from_utf8_lossy(&out), written);
    }

    #[test]
    fn user_json_matches_etcd() {
        check_user("{\"user\":\"a\"}", "{\"user\":\"a\",\"roles\":null}");
        check_user(
            "{\"USER\":\"a\",\"password\":\"<\",\"roles\":[],\"grant\":[],\"x\":1}",
            "{\"user\":\"a\",\"password\":\"\\u003c\",\"roles\":[]}",
        );
        check_user(
            "{\"user\":\"a\",\"roles\":[\"r\",null],\"grant\":[\"b\"]}",
            "{\"user\":\"a\",\"roles\":[\"r\",\"\"],\"grant\":[\"b\"]}",
        );
        assert_eq!(user("{\"user\":1}"), None);
        assert_eq!(user("[]"), None);
    }

    #[test]
    fn role_json_matches_etcd() {
        let given = "{\"role\":\"r\",\"permissions\":{\"kv\":{\"read\":[\"/a\"]}},\"grant\":{}}";
        let mut out = Vec::new();
        role(given).push(&mut out);
        assert_eq!(
            String::from_utf8_lossy(&out),
            "{\"role\":\"r\",\"permissions\":{\"kv\":{\"read\":[\"/a\"],\"write\":null}},\
             \"grant\":{\"kv\":{\"read\":null,\"write\":null}}}"
        );
    }

    #[test]
    fn duplicate_grant_and_unknown_revoke_conflict() {
        let bob = user("{\"user\":\"b\",\"password\":\"h\",\"roles\":[\"y\",\"x\"]}");
        let bob = bob.expect("a valid user");
        let merge = |change: &str| {
            let merged = bob.merge(&user(change).expect("a valid user"));
            merged.map(|user| (user.password, user.roles.unwrap_or_default().join(",")))
        };
        let change = "{\"user\":\"b\",\"grant\":[\"a\"],\"revoke\":[\"y\"]}";
        assert_eq!(merge(change), Ok(("h".to_owned(), "a,x".to_owned())));
        assert_eq!(
            merge("{\"user\":\"b\",\"grant\":[\"x\"]}"),
            Err("Granting duplicate role x for user b".to_owned())
        );
        assert_eq!(
            merge("{\"user\":\"b\",\"revoke\":[\"z\"]}"),
            Err("Revoking ungranted role z for user b".to_owned())
        );
    }

    #[test]
    fn duplicate_permission_grant_conflicts() {
        let old = role("{\"role\":\"r\",\"permissions\":{\"kv\":{\"read\":[\"/b\",\"/a\"]}}}");
        let change = role("{\"grant\":{\"kv\":{\"read\":[\"/a\"]}}}");
        assert_eq!(old.merge(&change), Err("Granting duplicate read permission /a".to_owned()));
        let change = role(
            "{\"grant\":{\"kv\":{\"write\":[\"/c\"]}},\
             \"revoke\":{\"kv\":{\"read\":[\"/b\",\"/z\"]}}}",
        );
        let merged = old.merge(&change).expect("the change has no conflicts");
        assert_eq!(merged.permissions.read, Some(vec!["/a".to_owned()]));
        assert_eq!(merged.permissions.write, Some(vec!["/c".to_owned()]));
    }

    #[test]
    fn pattern_matches_exactly_or_by_prefix() {
        let allowed =
            role("{\"role\":\"r\",\"permissions\":{\"kv\":{\"read\":[\"/a\",\"/b*\",\"\"]}}}");
        assert!(allowed.may_access(b"/a", false));
        assert!(!allowed.may_access(b"/a/b", false));
        assert!(!allowed.may_access(b"/a", true));
        assert!(allowed.may_access(b"/bc", false));
        assert!(!allowed.may_access_below(b"/a", false));
        assert!(allowed.may_access_below(b"/b/c", false));
        assert!(!allowed.may_access(b"", false));
        assert!(V2Role::root().may_access_below(b"", true));
        assert!(!V2Role::guest().may_access(b"", true));
    }
}
