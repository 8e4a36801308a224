//! The `/v2/auth` API: users, roles, and enabling authentication.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Client, Deadline, Error, Failover, Response, UnboundRequest, check, read};

const USERS: &str = "/v2/auth/users";
const ROLES: &str = "/v2/auth/roles";
const ENABLE: &str = "/v2/auth/enable";
const OK: u16 = 200;
const CREATED: u16 = 201;

/// A user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// The user name.
    pub user: String,
    /// The names of the user's roles.
    pub roles: Vec<String>,
    /// Whether the server returned the roles as full objects instead of names.
    pub has_whole_roles: bool,
}

/// A role and its permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Role {
    /// The role name.
    pub role: String,
    /// The role's permissions.
    pub permissions: Permissions,
}

/// The permissions of a role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Permissions {
    /// The permissions on keys.
    pub kv: Paths,
}

/// The key paths that a role may access. A path is exact, or a prefix if it has a trailing `*`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Paths {
    /// The readable paths.
    pub read: Option<Vec<String>>,
    /// The writable paths.
    pub write: Option<Vec<String>>,
}

/// The kind of access to grant or revoke.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Read access.
    Read,
    /// Write access.
    Write,
    /// Read and write access.
    ReadWrite,
}

impl Client {
    /// Enables or disables authentication.
    ///
    /// # Errors
    /// Fails if the server rejects the request or no endpoint responds.
    pub async fn enable_auth(&mut self, enable: bool, deadline: Deadline) -> Result<(), Error> {
        let method = if enable { "PUT" } else { "DELETE" };
        self.done(&UnboundRequest::new(method, ENABLE), deadline).await
    }

    /// Lists the names of all users.
    ///
    /// # Errors
    /// Fails if the server rejects the request or no endpoint responds.
    pub async fn users(&mut self, deadline: Deadline) -> Result<Vec<String>, Error> {
        let list = self.found(&UnboundRequest::new("GET", USERS), deadline).await?;
        Ok(names(&list["users"], "user"))
    }

    /// Creates a user.
    ///
    /// # Errors
    /// Fails if the server rejects the request or no endpoint responds.
    pub async fn add_user(
        &mut self,
        user: &str,
        password: &str,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let call = UnboundRequest::new("PUT", named(USERS, user)).json(user_body(user, password));
        self.done(&call, deadline).await
    }

    /// Removes a user.
    ///
    /// # Errors
    /// Fails if the server rejects the request or no endpoint responds.
    pub async fn remove_user(&mut self, user: &str, deadline: Deadline) -> Result<(), Error> {
        self.done(&UnboundRequest::new("DELETE", named(USERS, user)), deadline).await
    }

    /// Returns a user and its roles.
    ///
    /// # Errors
    /// Fails if the server rejects the request or no endpoint responds.
    pub async fn user(&mut self, user: &str, deadline: Deadline) -> Result<User, Error> {
        let found = self.found(&UnboundRequest::new("GET", named(USERS, user)), deadline).await?;
        let has_whole_roles =
            found["roles"].as_array().is_some_and(|roles| roles.iter().any(Value::is_object));
        let roles = names(&found["roles"], "role");
        let user = found["user"].as_str().unwrap_or_default().to_owned();
        Ok(User { user, roles, has_whole_roles })
    }

    /// Grants `roles` to a user, or revokes them if `grant` is false.
    ///
    /// # Errors
    /// Fails if the server rejects the request or no endpoint responds.
    pub async fn change_roles(
        &mut self,
        user: &str,
        roles: &[String],
        grant: bool,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let what = if grant { "grant" } else { "revoke" };
        let body = format!(r#"{{"user":{},"roles":null,"{what}":{}}}"#, json!(user), json!(roles));
        let call = UnboundRequest::new("PUT", named(USERS, user)).json(body);
        self.found(&call, deadline).await.map(drop)
    }

    /// Changes a user's password.
    ///
    /// # Errors
    /// Fails if the server rejects the request or no endpoint responds.
    pub async fn change_password(
        &mut self,
        user: &str,
        password: &str,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let call = UnboundRequest::new("PUT", named(USERS, user)).json(user_body(user, password));
        self.found(&call, deadline).await.map(drop)
    }

    /// Lists the names of all roles.
    ///
    /// # Errors
    /// Fails if the server rejects the request or no endpoint responds.
    pub async fn roles(&mut self, deadline: Deadline) -> Result<Vec<String>, Error> {
        let response =
            self.call(&UnboundRequest::new("GET", ROLES), Failover::All, deadline).await?;
        check(&response, &[OK])?;
        Ok(names(&read::<Value>(&response)?["roles"], "role"))
    }

    /// Creates a role.
    ///
    /// # Errors
    /// Fails if the server rejects the request or no endpoint responds.
    pub async fn add_role(&mut self, role: &str, deadline: Deadline) -> Result<(), Error> {
        let call = UnboundRequest::new("PUT", named(ROLES, role)).json(role_body(role, ""));
        self.done(&call, deadline).await
    }

    /// Removes a role.
    ///
    /// # Errors
    /// Fails if the server rejects the request or no endpoint responds.
    pub async fn remove_role(&mut self, role: &str, deadline: Deadline) -> Result<(), Error> {
        self.done(&UnboundRequest::new("DELETE", named(ROLES, role)), deadline).await
    }

    /// Returns a role and its permissions.
    ///
    /// # Errors
    /// Fails if the server rejects the request or no endpoint responds.
    pub async fn role(&mut self, role: &str, deadline: Deadline) -> Result<Role, Error> {
        let found = self.found(&UnboundRequest::new("GET", named(ROLES, role)), deadline).await?;
        serde_json::from_value(found).map_err(|error| Error::Text(error.to_string()))
    }

    /// Grants a role access to `path`, or revokes it if `grant` is false. Returns the updated role.
    ///
    /// # Errors
    /// Fails if the server rejects the request or no endpoint responds.
    pub async fn change_access(
        &mut self,
        role: &str,
        path: &str,
        access: Access,
        grant: bool,
        deadline: Deadline,
    ) -> Result<Role, Error> {
        let paths = Some(vec![path.to_owned()]);
        let (read, write) = match access {
            Access::Read => (paths, None),
            Access::Write => (None, paths),
            Access::ReadWrite => (paths.clone(), paths),
        };
        let what = if grant { "grant" } else { "revoke" };
        let kv = json!(Paths { read, write });
        let change = format!(r#","{what}":{{"kv":{kv}}}"#);
        let call = UnboundRequest::new("PUT", named(ROLES, role)).json(role_body(role, &change));
        let found = self.found(&call, deadline).await?;
        serde_json::from_value(found).map_err(|error| Error::Text(error.to_string()))
    }

    /// Sends `call` and returns its JSON response body.
    async fn found(&mut self, call: &UnboundRequest, deadline: Deadline) -> Result<Value, Error> {
        let response = self.call(call, Failover::All, deadline).await?;
        accept(&response, &[OK])?;
        read(&response)
    }

    /// Sends `call` and checks only that it succeeded.
    async fn done(&mut self, call: &UnboundRequest, deadline: Deadline) -> Result<(), Error> {
        let response = self.call(call, Failover::All, deadline).await?;
        accept(&response, &[OK, CREATED])
    }
}

fn named(path: &str, name: &str) -> String {
    format!("{path}/{name}")
}

// Request bodies are formatted manually to keep etcd's field order, which `--debug` prints.

fn user_body(user: &str, password: &str) -> String {
    let password = if password.is_empty() {
        String::new()
    } else {
        format!(r#""password":{},"#, json!(password))
    };
    format!(r#"{{"user":{},{password}"roles":null}}"#, json!(user))
}

fn role_body(role: &str, change: &str) -> String {
    let nothing = r#"{"kv":{"read":null,"write":null}}"#;
    format!(r#"{{"role":{},"permissions":{nothing}{change}}}"#, json!(role))
}

/// Extracts the names from a JSON array of strings, or of objects with the name in `field`.
fn names(list: &Value, field: &str) -> Vec<String> {
    let name = |entry: &Value| entry.as_str().or(entry[field].as_str()).map(str::to_owned);
    list.as_array().into_iter().flatten().filter_map(name).collect()
}

fn accept(response: &Response, wanted: &[u16]) -> Result<(), Error> {
    if wanted.contains(&response.status) {
        return Ok(());
    }
    let refusal: Value = read(response)?;
    Err(Error::Refused(refusal["message"].as_str().unwrap_or_default().to_owned()))
}
