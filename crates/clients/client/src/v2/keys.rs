//! The `/v2/keys` API: reading, writing and watching the key tree.

mod json;

use serde::Deserialize;

use super::url::escape_query;
use super::{Client, Deadline, Error, Failover, Response, UnboundRequest};

const PREFIX: &str = "/v2/keys";
const FORM: &str = "application/x-www-form-urlencoded";
const OK: u16 = 200;
const CREATED: u16 = 201;

/// The response to a keys request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Event {
    /// The operation: get, set, delete, update, create, compareAndSwap, compareAndDelete or expire.
    pub action: String,
    /// The affected node.
    pub node: Option<Node>,
    /// The previous state of the node, if the operation changed an existing node.
    pub prev_node: Option<Node>,
    /// The store's index at the time of the response.
    pub index: u64,
}

/// A key with its value, or a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// The full path, or an empty string for the root.
    pub key: String,
    /// Whether the node is a directory.
    pub dir: bool,
    /// The value; empty for a directory.
    pub value: String,
    /// The children of a directory, or `None` if the response lists none.
    pub nodes: Option<Vec<Self>>,
    /// The index at which the node was created.
    pub created_index: u64,
    /// The index at which the node was last modified.
    pub modified_index: u64,
    /// The expiration time in RFC 3339 format, or `None` if the node does not expire.
    pub expiration: Option<String>,
    /// The remaining TTL in seconds, or zero if the node does not expire.
    pub ttl: i64,
}

/// Options for reading a node.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reading {
    /// Whether to include all descendants instead of only direct children.
    pub recursive: bool,
    /// Whether to sort children by name.
    pub sorted: bool,
    /// Whether to read through a quorum instead of from the endpoint's local state.
    pub quorum: bool,
}

/// The value and conditions for setting a node.
#[derive(Clone, Debug, Default)]
pub struct Change {
    /// The value to store, as arbitrary bytes.
    pub value: Vec<u8>,
    /// Whether the node is a directory. If so, `value` is ignored.
    pub dir: bool,
    /// Requires the node to have this value. Empty disables the check.
    pub prev_value: String,
    /// Requires the node to have this modified index. Zero disables the check.
    pub prev_index: u64,
    /// Requires the node to exist (`true`) or not to exist (`false`).
    pub prev_exist: Option<bool>,
    /// The TTL in seconds. Zero or negative means that the node does not expire.
    pub ttl_s: i64,
}

/// Options for deleting a node.
#[derive(Clone, Debug, Default)]
pub struct Removal {
    /// Requires the node to have this value. Empty disables the check.
    pub prev_value: String,
    /// Requires the node to have this modified index. Zero disables the check.
    pub prev_index: u64,
    /// Whether to allow deleting an empty directory.
    pub dir: bool,
    /// Whether to delete a directory with all of its contents.
    pub recursive: bool,
}

/// The position and scope of a watch.
#[derive(Clone, Debug, Default)]
pub struct Waiting {
    /// The first index to report, or zero for the next event.
    pub index: u64,
    /// Whether to also watch the key's descendants.
    pub recursive: bool,
}

impl Client {
    /// Reads a key or directory.
    ///
    /// # Errors
    /// Fails if the server rejects the request or no endpoint responds.
    pub async fn get(
        &mut self,
        key: &[u8],
        reading: Reading,
        deadline: Deadline,
    ) -> Result<Event, Error> {
        let mut call = key_call("GET", key);
        let Reading { recursive, sorted, quorum } = reading;
        call.query = format!("quorum={quorum}&recursive={recursive}&sorted={sorted}");
        event(&self.call(&call, Failover::All, deadline).await?)
    }

    /// Sets a key or directory.
    ///
    /// A create-only request (`prev_exist` is `Some(false)`) is not retried on another endpoint: if
    /// the first attempt had succeeded, the retry would report that the key exists.
    ///
    /// # Errors
    /// Fails if the server rejects the request or no endpoint responds.
    pub async fn set(
        &mut self,
        key: &[u8],
        change: &Change,
        deadline: Deadline,
    ) -> Result<Event, Error> {
        let mut call = key_call("PUT", key);
        let mut query = Vec::new();
        if change.dir {
            query.push("dir=true".to_owned());
        }
        if let Some(exists) = change.prev_exist {
            query.push(format!("prevExist={exists}"));
        }
        if change.prev_index != 0 {
            query.push(format!("prevIndex={}", change.prev_index));
        }
        if !change.dir && !change.prev_value.is_empty() {
            query.push(format!("prevValue={}", escape_query(change.prev_value.as_bytes())));
        }
        call.query = query.join("&");
        call.body = Some((FORM, form((!change.dir).then_some(&change.value), change.ttl_s)));
        let failover = if change.prev_exist == Some(false) { Failover::One } else { Failover::All };
        event(&self.call(&call, failover, deadline).await?)
    }

    /// Stores `value` under a new, server-generated key in `dir`. The generated keys sort in
    /// creation order.
    ///
    /// # Errors
    /// Fails if the server rejects the request or no endpoint responds.
    pub async fn create_in_order(
        &mut self,
        dir: &[u8],
        value: &[u8],
        ttl_s: i64,
        deadline: Deadline,
    ) -> Result<Event, Error> {
        let mut call = key_call("POST", dir);
        call.body = Some((FORM, form(Some(value), ttl_s)));
        event(&self.call(&call, Failover::All, deadline).await?)
    }

    /// Deletes a key or directory. The request is not retried on another endpoint.
    ///
    /// # Errors
    /// Fails if the server rejects the request or no endpoint responds.
    pub async fn delete(
        &mut self,
        key: &[u8],
        removal: &Removal,
        deadline: Deadline,
    ) -> Result<Event, Error> {
        let mut call = key_call("DELETE", key);
        let mut query = Vec::new();
        if removal.dir {
            query.push("dir=true".to_owned());
        }
        if removal.prev_index != 0 {
            query.push(format!("prevIndex={}", removal.prev_index));
        }
        if !removal.prev_value.is_empty() {
            query.push(format!("prevValue={}", escape_query(removal.prev_value.as_bytes())));
        }
        if removal.recursive {
            query.push("recursive=true".to_owned());
        }
        call.query = query.join("&");
        event(&self.call(&call, Failover::One, deadline).await?)
    }

    /// Long-polls for the next event on `key`, and advances `waiting.index` past that event.
    ///
    /// # Errors
    /// Fails if the server rejects the request or no endpoint responds.
    pub async fn next_event(&mut self, key: &[u8], waiting: &mut Waiting) -> Result<Event, Error> {
        loop {
            let mut call = key_call("GET", key);
            let (recursive, index) = (waiting.recursive, waiting.index);
            call.query = format!("recursive={recursive}&wait=true&waitIndex={index}");
            call.is_long_poll = true;
            match event(&self.call(&call, Failover::All, None).await?) {
                // A server that shuts down closes its watches with an empty body. Watch again.
                Err(Error::EmptyBody) => {}
                Err(error) => return Err(error),
                Ok(event) => {
                    let seen = event.node.as_ref().map_or(index, |node| node.modified_index);
                    waiting.index = seen.saturating_add(1);
                    return Ok(event);
                }
            }
        }
    }
}

fn key_call(method: &'static str, key: &[u8]) -> UnboundRequest {
    let slash: &[u8] = if key.is_empty() || key.starts_with(b"/") { b"" } else { b"/" };
    let path = [PREFIX.as_bytes(), slash, key].concat();
    UnboundRequest { keeps_slash: true, ..UnboundRequest::new(method, path) }
}

/// Encodes the form body, with the fields sorted by name.
fn form(value: Option<impl AsRef<[u8]>>, ttl_s: i64) -> String {
    let ttl = (ttl_s > 0).then(|| format!("ttl={ttl_s}"));
    let value = value.map(|value| format!("value={}", escape_query(value.as_ref())));
    let fields: Vec<String> = ttl.into_iter().chain(value).collect();
    fields.join("&")
}

/// The JSON body of an error response.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct KeysErrorBody {
    error_code: i64,
    message: String,
    cause: String,
    index: u64,
}

fn event(response: &Response) -> Result<Event, Error> {
    if !matches!(response.status, OK | CREATED) {
        let refusal: Result<KeysErrorBody, _> = serde_json::from_slice(&response.body);
        let KeysErrorBody { error_code: code, message, cause, index } =
            refusal.map_err(|_| Error::InvalidJson)?;
        return Err(Error::Keys { code, message, cause, index });
    }
    if response.body.is_empty() {
        return Err(Error::EmptyBody);
    }
    let mut event = json::event(&response.body).ok_or(Error::InvalidJson)?;
    let index = response.header("x-etcd-index");
    if !index.is_empty() {
        let wrong = |_| Error::Text(format!("parsing {index:?}: invalid syntax"));
        event.index = index.parse().map_err(wrong)?;
    }
    Ok(event)
}
