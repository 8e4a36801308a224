//! The `/v2/auth` endpoints: users, roles, and enabling or disabling authentication.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use http::request::Parts;
use http::{Method, Response, StatusCode};
use quoin_store::push_json_string;
use tonic::body::Body;

use super::auth::V2AuthError;
use super::error::REJECTED;
use super::guards::{RequestGuards, V2Effect};
use super::json::Json;
use super::respond;
use super::service::V2Service;
use super::users::{V2Role, V2User, is_empty};

const URL_PREFIX: &[u8] = b"/v2/auth";
const METHODS: &str = "GET,PUT,DELETE";

/// The resource that a path under `/v2/auth` names.
enum Resource {
    Users,
    User(Vec<u8>),
    Roles,
    Role(Vec<u8>),
    Enabled,
    Invalid,
}

impl Resource {
    /// Parses a path. Returns `None` if etcd has no such route.
    fn of(path: &[u8]) -> Option<Self> {
        let below = path.strip_prefix(URL_PREFIX)?;
        match below {
            b"/users" => return Some(Self::Users),
            b"/roles" => return Some(Self::Roles),
            b"/enable" => return Some(Self::Enabled),
            _ => {}
        }

        let is_user = below.starts_with(b"/users/");
        if !is_user && !below.starts_with(b"/roles/") {
            return None;
        }

        let clean = quoin_gocompat::clean_path(below);
        let parts: Vec<&[u8]> = clean.split(|byte| *byte == b'/').collect();
        Some(match parts[..] {
            [_, _] if is_user => Self::Users,
            [_, _] => Self::Roles,
            [_, _, name] if is_user => Self::User(name.to_vec()),
            [_, _, name] => Self::Role(name.to_vec()),
            _ => Self::Invalid,
        })
    }
}

/// An error from a `/v2/auth` handler.
enum AuthHandlerError {
    Auth(V2AuthError),
    BadRequest(&'static str),
}

impl From<V2AuthError> for AuthHandlerError {
    fn from(error: V2AuthError) -> Self {
        Self::Auth(error)
    }
}

/// Handles a request under `/v2/auth`.
pub(super) async fn handle<B>(
    v2: &Arc<V2Service>,
    guards: &dyn RequestGuards,
    path: &[u8],
    parts: &Parts,
    body: Pin<&mut B>,
) -> Response<Body>
where
    B: hyper::body::Body<Data = Bytes>,
    B::Error: std::fmt::Display,
{
    let Some(resource) = Resource::of(path) else { return respond::not_found() };
    let allowed = match resource {
        Resource::Users | Resource::Roles => "GET",
        Resource::User(_) | Resource::Role(_) | Resource::Enabled => METHODS,
        Resource::Invalid => return respond::message(StatusCode::BAD_REQUEST, b"Invalid path"),
    };
    if !allowed.split(',').any(|method| parts.method == method) {
        return respond::method_not_allowed(allowed);
    }

    let is_allowed = match (&resource, &parts.method) {
        (Resource::Enabled, &Method::GET) => v2.may_inspect(guards, parts).await,
        _ => v2.may_manage_users(guards, parts).await,
    };
    if !is_allowed {
        return no_access();
    }

    let body = match parts.method {
        Method::PUT => match v2.body(body).await {
            Ok(body) => body,
            Err(error) => return error.into_response(),
        },
        _ => Bytes::new(),
    };

    let effect = match (&resource, &parts.method) {
        (Resource::User(_) | Resource::Role(_), &Method::PUT) => V2Effect::Store(body.len()),
        (Resource::User(_) | Resource::Role(_), &Method::DELETE) => V2Effect::Delete,
        // Alarms never block reads, or enabling and disabling authentication.
        _ => V2Effect::None,
    };
    let _charge = match v2.admit(guards, effect).await {
        Ok(charge) => charge,
        Err(error) => return respond::message(REJECTED, error.message().as_bytes()),
    };

    let result = match resource {
        Resource::Users => users(v2).await,
        Resource::User(name) => user(v2, &parts.method, &name, &body).await,
        Resource::Roles => roles(v2).await,
        Resource::Role(name) => role(v2, &parts.method, &name, &body).await,
        Resource::Enabled | Resource::Invalid => enabled(v2, &parts.method).await,
    };
    let mut response = match result {
        Ok((status, body)) => respond::json(status, body),
        Err(AuthHandlerError::BadRequest(text)) => {
            respond::message(StatusCode::BAD_REQUEST, text.as_bytes())
        }
        Err(AuthHandlerError::Auth(error)) => error_response(error),
    };
    respond::set_cluster(&mut response, v2.member.cluster_id);
    response
}

/// Returns the 401 response for insufficient credentials.
pub(super) fn no_access() -> Response<Body> {
    respond::message(StatusCode::UNAUTHORIZED, b"Insufficient credentials")
}

fn error_response(error: V2AuthError) -> Response<Body> {
    match error {
        V2AuthError::Rule(status, text) => {
            respond::message(status, &[b"auth: ", text.as_slice()].concat())
        }
        V2AuthError::Key(error) if error.is_store_error() => error.into_response(),
        V2AuthError::Key(_) | V2AuthError::Internal => {
            respond::message(StatusCode::INTERNAL_SERVER_ERROR, b"Internal Server Error")
        }
    }
}

type AuthHandlerResult = Result<(StatusCode, Vec<u8>), AuthHandlerError>;

async fn users(v2: &V2Service) -> AuthHandlerResult {
    let mut body = b"{\"users\":".to_vec();
    let names = v2.user_names()?;
    for (position, name) in names.iter().enumerate() {
        body.push(if position == 0 { b'[' } else { b',' });
        let user = v2.local_user(name).await?;
        let mut roles = Vec::new();
        // Skip roles that have been deleted.
        for role in user.roles.iter().flatten() {
            roles.extend(v2.local_role(role.as_bytes()).await.ok());
        }
        push_user(&mut body, &user.name, &roles);
    }
    body.extend_from_slice(if names.is_empty() { b"null}\n" } else { b"]}\n" });
    Ok((StatusCode::OK, body))
}

/// Appends a user as JSON, with the permissions of each role.
fn push_user(out: &mut Vec<u8>, name: &str, roles: &[V2Role]) {
    out.extend_from_slice(b"{\"user\":");
    push_json_string(out, name.as_bytes());
    for (position, role) in roles.iter().enumerate() {
        out.extend_from_slice(if position == 0 { b",\"roles\":[" } else { b"," });
        role.push(out);
    }
    out.extend_from_slice(if roles.is_empty() { b"}" } else { b"]}" });
}

async fn roles(v2: &V2Service) -> AuthHandlerResult {
    let mut body = b"{\"roles\":".to_vec();
    for (position, name) in v2.role_names()?.iter().enumerate() {
        body.push(if position == 0 { b'[' } else { b',' });
        v2.local_role(name).await?.push(&mut body);
    }
    body.extend_from_slice(b"]}\n");
    Ok((StatusCode::OK, body))
}

async fn user(v2: &V2Service, method: &Method, name: &[u8], body: &[u8]) -> AuthHandlerResult {
    if *method == Method::GET {
        return get_user(v2, name).await;
    }

    if *method == Method::DELETE {
        v2.delete_user(name).await?;
        return Ok((StatusCode::OK, Vec::new()));
    }

    let given = read(body, V2User::read)?;
    if given.name.as_bytes() != name {
        return Err(AuthHandlerError::BadRequest(
            "User JSON name does not match the name in the URL",
        ));
    }

    let is_change = !is_empty(&given.grant) || !is_empty(&given.revoke);
    let (mut user, is_new) = match (is_change, is_empty(&given.roles)) {
        (true, true) => (v2.update_user(given).await?, false),
        (true, false) => {
            return Err(AuthHandlerError::BadRequest(
                "User JSON contains both roles and grant/revoke",
            ));
        }
        (false, true) => v2.create_or_update_user(given).await?,
        // etcd returns 200, not 201, for a new user with roles.
        (false, false) => (v2.create_user(given).await?, false),
    };

    user.password.clear();
    let mut body = Vec::new();
    user.push(&mut body);
    body.push(b'\n');
    Ok((if is_new { StatusCode::CREATED } else { StatusCode::OK }, body))
}

/// Responds with a user and the permissions of its roles.
async fn get_user(v2: &V2Service, name: &[u8]) -> AuthHandlerResult {
    let user = v2.local_user(name).await?;
    let mut roles = Vec::new();
    for role in user.roles.iter().flatten() {
        roles.push(v2.local_role(role.as_bytes()).await?);
    }

    let mut body = Vec::new();
    push_user(&mut body, &user.name, &roles);
    body.push(b'\n');
    Ok((StatusCode::OK, body))
}

async fn role(v2: &V2Service, method: &Method, name: &[u8], body: &[u8]) -> AuthHandlerResult {
    let (status, role) = match *method {
        Method::GET => (StatusCode::OK, v2.local_role(name).await?),
        Method::DELETE => {
            v2.delete_role(name).await?;
            return Ok((StatusCode::OK, Vec::new()));
        }
        _ => {
            let given = read(body, V2Role::read)?;
            if given.name.as_bytes() != name {
                let text = "Role JSON name does not match the name in the URL";
                return Err(AuthHandlerError::BadRequest(text));
            }

            if given.is_new() {
                v2.create_role(&given).await?;
                (StatusCode::CREATED, given)
            } else if given.permissions.is_empty() {
                (StatusCode::OK, v2.update_role(&given).await?)
            } else {
                let text = "Role JSON contains both permissions and grant/revoke";
                return Err(AuthHandlerError::BadRequest(text));
            }
        }
    };

    let mut body = Vec::new();
    role.push(&mut body);
    body.push(b'\n');
    Ok((status, body))
}

async fn enabled(v2: &V2Service, method: &Method) -> AuthHandlerResult {
    let is_enabled = v2.is_auth_enabled();
    let body = match *method {
        Method::GET => format!("{{\"enabled\":{is_enabled}}}\n").into_bytes(),
        Method::PUT => {
            v2.enable_auth().await?;
            Vec::new()
        }
        _ => {
            v2.disable_auth().await?;
            Vec::new()
        }
    };
    Ok((StatusCode::OK, body))
}

fn read<T>(body: &[u8], read: impl FnOnce(&Json) -> Option<T>) -> Result<T, AuthHandlerError> {
    let json = Json::parse_first(body).ok();
    json.and_then(|json| read(&json))
        .ok_or(AuthHandlerError::BadRequest("Invalid JSON in request body."))
}
