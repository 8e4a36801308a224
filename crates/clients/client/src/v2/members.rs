//! The `/v2/members` API: cluster membership.

use std::time::Duration;

use quoin_gocompat::split_host_port;
use serde::Deserialize;
use serde_json::Value;

use super::{Client, Deadline, Error, Failover, UnboundRequest, Url, check, fetch, read};
use crate::Tls;

const PATH: &str = "/v2/members";
const OK: u16 = 200;
const CREATED: u16 = 201;
const NO_CONTENT: u16 = 204;
const NOT_FOUND: u16 = 404;
const CONFLICT: u16 = 409;
const GONE: u16 = 410;

/// A member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Member {
    /// The member ID, in hexadecimal.
    pub id: String,
    /// The name; empty until the member has started.
    pub name: String,
    /// The URLs that the member advertises to peers.
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    /// The URLs that the member advertises to clients.
    #[serde(rename = "clientURLs")]
    pub client_urls: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Members {
    members: Option<Vec<Member>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct MembersErrorBody {
    message: String,
}

impl Client {
    /// Lists the members.
    ///
    /// # Errors
    /// Fails if no endpoint responds or the response is not a member list.
    pub async fn members(&mut self, deadline: Deadline) -> Result<Vec<Member>, Error> {
        let response =
            self.call(&UnboundRequest::new("GET", PATH), Failover::All, deadline).await?;
        check(&response, &[OK])?;
        let list: Members = read(&response)?;
        Ok(list.members.unwrap_or_default())
    }

    /// Returns the leader.
    ///
    /// # Errors
    /// Fails if no endpoint responds or none has a leader.
    pub async fn leader(&mut self, deadline: Deadline) -> Result<Member, Error> {
        let call = UnboundRequest::new("GET", format!("{PATH}/leader"));
        let response = self.call(&call, Failover::All, deadline).await?;
        check(&response, &[OK])?;
        read(&response)
    }

    /// Adds a member with the peer URL `url`.
    ///
    /// # Errors
    /// Fails if the URL is invalid, the server rejects the request, or no endpoint responds.
    pub async fn add_member(&mut self, url: &str, deadline: Deadline) -> Result<Member, Error> {
        let call = UnboundRequest::new("POST", PATH).json(body(&peer_urls(&[url])?));
        let response = self.call(&call, Failover::All, deadline).await?;
        check(&response, &[CREATED, CONFLICT])?;
        if response.status != CREATED {
            return Err(Error::Refused(read::<MembersErrorBody>(&response)?.message));
        }
        read(&response)
    }

    /// Replaces a member's peer URLs.
    ///
    /// # Errors
    /// Fails if a URL is invalid, the server rejects the request, or no endpoint responds.
    pub async fn update_member(
        &mut self,
        id: &str,
        urls: &[&str],
        deadline: Deadline,
    ) -> Result<(), Error> {
        let call = UnboundRequest::new("PUT", format!("{PATH}/{id}")).json(body(&peer_urls(urls)?));
        let response = self.call(&call, Failover::All, deadline).await?;
        check(&response, &[NO_CONTENT, NOT_FOUND, CONFLICT])?;
        if response.status != NO_CONTENT {
            return Err(Error::Refused(read::<MembersErrorBody>(&response)?.message));
        }
        Ok(())
    }

    /// Removes a member. Succeeds if the member was already removed.
    ///
    /// # Errors
    /// Fails if the server rejects the request or no endpoint responds.
    pub async fn remove_member(&mut self, id: &str, deadline: Deadline) -> Result<(), Error> {
        let call = UnboundRequest::new("DELETE", format!("{PATH}/{id}"));
        let response = self.call(&call, Failover::All, deadline).await?;
        check(&response, &[NO_CONTENT, GONE])
    }
}

/// Returns whether the server at the client URL `url` reports itself healthy on `/health`.
///
/// # Errors
/// Fails if the server does not respond or the response is not JSON.
pub async fn health(url: &str, tls: &Tls, dial_timeout: Duration) -> Result<bool, Error> {
    let url = format!("{url}/health");
    let body = fetch(&url, tls, dial_timeout)
        .await
        .map_err(|error| Error::Text(format!("Get {url:?}: {error}")))?;
    let health: Value = serde_json::from_slice(&body)
        .map_err(|error| Error::Text(format!("Get {url:?}: {error}")))?;
    // Servers before etcd 3.0 report a boolean instead of a string.
    Ok(health["health"] == "true" || health["health"] == true)
}

/// Validates peer URLs and sorts them, as etcd does.
///
/// # Errors
/// Fails if any URL is not a valid peer URL.
pub fn peer_urls(texts: &[&str]) -> Result<Vec<String>, Error> {
    let mut urls = Vec::with_capacity(texts.len());
    for text in texts.iter().map(|text| text.trim()) {
        let url = Url::parse(text)?;
        if !matches!(url.scheme.as_str(), "http" | "https" | "unix" | "unixs") {
            let message = format!("URL scheme must be http, https, unix, or unixs: {text}");
            return Err(Error::Text(message));
        }
        if split_host_port(&url.host).is_none() {
            let message = format!("URL address does not have the form \"host:port\": {text}");
            return Err(Error::Text(message));
        }
        if !url.path.is_empty() {
            return Err(Error::Text(format!("URL must not contain a path: {text}")));
        }
        urls.push(url.to_string());
    }
    urls.sort();
    Ok(urls)
}

fn body(urls: &[String]) -> String {
    serde_json::json!({ "peerURLs": urls }).to_string()
}
