//! A small script language for authentication tests, in which each line is one request to a member.
//!
//! A line consists of the caller, the command and its arguments, e.g. `root user-add alice secret`.
//! `-` denotes the anonymous caller or an empty argument, and `*` an unbounded range end. After
//! `login`, a user's requests carry its token.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use prost::bytes::Bytes;
use quoin_api::authpb::permission::Type;
use quoin_api::authpb::{Permission, UserAddOptions};
use quoin_api::etcdserverpb::auth_client::AuthClient;
use quoin_api::etcdserverpb::cluster_client::ClusterClient;
use quoin_api::etcdserverpb::kv_client::KvClient;
use quoin_api::etcdserverpb::lease_client::LeaseClient;
use quoin_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::watch_client::WatchClient;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::*;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::rpc;

/// Timeout of one request.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Runs script lines against one member and keeps each user's token.
#[derive(Debug)]
pub struct Script {
    url: String,
    channel: Channel,
    tokens: BTreeMap<String, String>,
}

impl Script {
    /// Creates a runner with no logged-in users.
    pub fn new(url: &str) -> Self {
        let channel = rpc::channel(url, TIMEOUT);
        Self { url: url.to_owned(), channel, tokens: BTreeMap::new() }
    }

    /// Returns the member's client URL.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the token of user `who`, if logged in.
    pub fn token(&self, who: &str) -> Option<&str> {
        self.tokens.get(who).map(String::as_str)
    }

    /// Sets the token that user `who` sends.
    pub fn set_token(&mut self, who: &str, token: &str) {
        self.tokens.insert(who.to_owned(), token.to_owned());
    }

    /// Runs lines that must succeed.
    pub async fn run_all(&mut self, lines: &[&str]) {
        for line in lines {
            let response = self.run(line).await;
            assert!(response.contains("header"), "{line}: {response}");
        }
    }

    /// Runs one line. Returns the response as text, or the error's code and message.
    ///
    /// # Panics
    /// If the command is unknown.
    pub async fn run(&mut self, line: &str) -> String {
        let words: Vec<&str> = line.split(' ').collect();
        let [who, what, rest @ ..] = &words[..] else { panic!("{line:?} has too few words") };
        let token = self.tokens.get(*who).cloned();
        let line = Line { what, words: rest, token, channel: self.channel.clone() };
        if line.what == "login" {
            return self.log_in(&line).await;
        }
        // Each handler returns `None` for commands outside its group.
        let answers = [
            line.of_users().await,
            line.of_roles().await,
            line.of_keys().await,
            line.of_leases().await,
            line.of_members().await,
        ];
        let answer = answers.into_iter().flatten().next();
        answer.unwrap_or_else(|| panic!("unknown command {what:?}"))
    }

    async fn log_in(&mut self, line: &Line<'_>) -> String {
        let (name, password) = (line.text(0), line.text(1));
        let request = AuthenticateRequest { name: name.clone(), password };
        let answer = AuthClient::new(self.channel.clone()).authenticate(request).await;
        if let Ok(answer) = &answer {
            self.tokens.insert(name, answer.get_ref().token.clone());
        }
        show(answer, |answer| answer.token.clear())
    }
}

/// A parsed script line, with the caller's token.
struct Line<'a> {
    what: &'a str,
    words: &'a [&'a str],
    token: Option<String>,
    channel: Channel,
}

/// Sends a request and formats the unmodified response.
macro_rules! ask {
    ($line:ident $client:ident.$method:ident($request:expr)) => {
        show($client.$method($line.by($request)).await, |_| ())
    };
}

impl Line<'_> {
    fn word(&self, at: usize) -> &str {
        self.words.get(at).copied().filter(|word| *word != "-").unwrap_or("")
    }

    fn text(&self, at: usize) -> String {
        self.word(at).to_owned()
    }

    fn key(&self, at: usize) -> Bytes {
        self.text(at).into()
    }

    fn end(&self, at: usize) -> Bytes {
        if self.word(at) == "*" { "\0".into() } else { self.key(at) }
    }

    fn has(&self, flag: &str) -> bool {
        self.words.contains(&flag)
    }

    fn id(&self, at: usize) -> i64 {
        self.word(at).parse().unwrap_or(0)
    }

    /// Wraps `message` in a request that carries the caller's token.
    fn by<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            let token = token.parse().expect("a token is plain text");
            request.metadata_mut().insert("token", token);
        }
        request
    }

    async fn of_users(&self) -> Option<String> {
        let mut auth = AuthClient::new(self.channel.clone());
        let (name, password) = (self.text(0), self.text(1));
        Some(match self.what {
            "enable" => ask!(self auth.auth_enable(AuthEnableRequest {})),
            "disable" => ask!(self auth.auth_disable(AuthDisableRequest {})),
            "status" => ask!(self auth.auth_status(AuthStatusRequest {})),
            "user-add" => {
                let no_password = self.has("no-password");
                let options = no_password.then_some(UserAddOptions { no_password });
                let request = AuthUserAddRequest { name, password, options, ..Default::default() };
                ask!(self auth.user_add(request))
            }
            "user-delete" => ask!(self auth.user_delete(AuthUserDeleteRequest { name })),
            "user-get" => ask!(self auth.user_get(AuthUserGetRequest { name })),
            "user-list" => ask!(self auth.user_list(AuthUserListRequest {})),
            "passwd" => {
                let hashed_password = String::new();
                let request = AuthUserChangePasswordRequest { name, password, hashed_password };
                ask!(self auth.user_change_password(request))
            }
            "grant-role" => {
                let request = AuthUserGrantRoleRequest { user: name, role: self.text(1) };
                ask!(self auth.user_grant_role(request))
            }
            "revoke-role" => {
                let request = AuthUserRevokeRoleRequest { name, role: self.text(1) };
                ask!(self auth.user_revoke_role(request))
            }
            _ => return None,
        })
    }

    async fn of_roles(&self) -> Option<String> {
        let mut auth = AuthClient::new(self.channel.clone());
        let name = self.text(0);
        Some(match self.what {
            "role-add" => ask!(self auth.role_add(AuthRoleAddRequest { name })),
            "role-delete" => ask!(self auth.role_delete(AuthRoleDeleteRequest { role: name })),
            "role-get" => ask!(self auth.role_get(AuthRoleGetRequest { role: name })),
            "role-list" => ask!(self auth.role_list(AuthRoleListRequest {})),
            "allow" => {
                let kind = Type::from_str_name(self.word(1)).expect("READ, WRITE or READWRITE");
                let (key, range_end) = (self.key(2), self.end(3));
                let perm = Some(Permission { perm_type: kind.into(), key, range_end });
                ask!(self auth.role_grant_permission(AuthRoleGrantPermissionRequest { name, perm }))
            }
            "allow-nothing" => {
                let request = AuthRoleGrantPermissionRequest { name, perm: None };
                ask!(self auth.role_grant_permission(request))
            }
            "forbid" => {
                let (role, key, range_end) = (name, self.key(1), self.end(2));
                let request = AuthRoleRevokePermissionRequest { role, key, range_end };
                ask!(self auth.role_revoke_permission(request))
            }
            _ => return None,
        })
    }

    async fn of_keys(&self) -> Option<String> {
        let mut kv = KvClient::new(self.channel.clone());
        let (key, range_end) = (self.key(0), self.end(1));
        Some(match self.what {
            "get" => {
                let serializable = self.has("serializable");
                let request = RangeRequest { key, range_end, serializable, ..Default::default() };
                ask!(self kv.range(request))
            }
            "put" => ask!(self kv.put(put(self.words))),
            "delete" => {
                let prev_kv = self.has("prev");
                ask!(self kv.delete_range(DeleteRangeRequest { key, range_end, prev_kv }))
            }
            // Arguments: the key to compare, then an optional key to put for each branch. The
            // failure branch's put is in a nested transaction.
            "txn" => {
                let wrap = |request| RequestOp { request: Some(request) };
                let put = |at| (!self.word(at).is_empty()).then(|| put(&[self.word(at), "v"]));
                let success = put(1).map(Operation::RequestPut).map(wrap);
                let inner = put(2).map(Operation::RequestPut).map(wrap);
                let inner = inner.map(|it| TxnRequest { success: vec![it], ..Default::default() });
                let failure = inner.map(Operation::RequestTxn).map(wrap);
                let request = TxnRequest {
                    compare: vec![Compare { key, ..Default::default() }],
                    success: success.into_iter().collect(),
                    failure: failure.into_iter().collect(),
                };
                ask!(self kv.txn(request))
            }
            "compact" => {
                let request = CompactionRequest { revision: self.id(0), physical: false };
                ask!(self kv.compact(request))
            }
            "watch" => self.watch(key, range_end).await,
            _ => return None,
        })
    }

    async fn watch(&self, key: Bytes, range_end: Bytes) -> String {
        let start_revision = self.id(2);
        let create = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let request_union = Some(RequestUnion::CreateRequest(create));
        // Keep the request stream open until the response arrives.
        let requests = tokio_stream::iter([WatchRequest { request_union }]);
        let requests = tokio_stream::StreamExt::chain(requests, tokio_stream::pending());
        let watching = WatchClient::new(self.channel.clone()).watch(self.by(requests)).await;
        first(watching).await
    }

    async fn of_leases(&self) -> Option<String> {
        let mut lease = LeaseClient::new(self.channel.clone());
        let id = self.id(0);
        Some(match self.what {
            "lease" => {
                let ttl = self.word(1).parse().unwrap_or(600);
                ask!(self lease.lease_grant(LeaseGrantRequest { id, ttl }))
            }
            "revoke" => ask!(self lease.lease_revoke(LeaseRevokeRequest { id })),
            "leases" => ask!(self lease.lease_leases(LeaseLeasesRequest {})),
            "ttl" => {
                let request = LeaseTimeToLiveRequest { id, keys: self.has("keys") };
                let answer = lease.lease_time_to_live(self.by(request)).await;
                show(answer, |answer| answer.ttl = answer.ttl.signum())
            }
            "renew" => {
                let requests = tokio_stream::iter([LeaseKeepAliveRequest { id }]);
                first(lease.lease_keep_alive(self.by(requests)).await).await
            }
            _ => return None,
        })
    }

    async fn of_members(&self) -> Option<String> {
        let mut cluster = ClusterClient::new(self.channel.clone());
        let mut maintenance = MaintenanceClient::new(self.channel.clone());
        Some(match self.what {
            "members" => {
                let request = self.by(MemberListRequest { linearizable: true });
                show(cluster.member_list(request).await, |answer| answer.members.clear())
            }
            "member-remove" => {
                let id = self.word(0).parse().expect("an ID");
                ask!(self cluster.member_remove(MemberRemoveRequest { id }))
            }
            "member-status" => {
                let answer = maintenance.status(self.by(StatusRequest {})).await;
                show(answer, |answer| *answer = StatusResponse::default())
            }
            "alarms" => ask!(self maintenance.alarm(AlarmRequest::default())),
            "alarm-clear" => {
                ask!(self maintenance.alarm(AlarmRequest { action: 2, ..Default::default() }))
            }
            "defragment" => ask!(self maintenance.defragment(DefragmentRequest {})),
            "hash" => show(maintenance.hash(self.by(HashRequest {})).await, |it| it.hash = 0),
            "hash-kv" => ask!(self maintenance.hash_kv(HashKvRequest { revision: 0 })),
            "snapshot" => match maintenance.snapshot(self.by(SnapshotRequest {})).await {
                Ok(stream) => match stream.into_inner().message().await {
                    Ok(_) => "a snapshot".to_owned(),
                    Err(status) => rejection(&status),
                },
                Err(status) => rejection(&status),
            },
            "move-leader" => ask!(self maintenance.move_leader(MoveLeaderRequest { target_id: 1 })),
            _ => return None,
        })
    }
}

fn put(words: &[&str]) -> PutRequest {
    let (key, value) = (words[0].to_owned().into(), words[1].to_owned().into());
    let lease = words.iter().find_map(|word| word.strip_prefix("lease="));
    let lease = lease.map_or(0, |id| id.parse().expect("an ID"));
    PutRequest { key, value, lease, prev_kv: words.contains(&"prev"), ..Default::default() }
}

/// Formats the first response of a stream.
async fn first<T: Debug>(opened: Result<Response<tonic::Streaming<T>>, Status>) -> String {
    let answer = match opened {
        Ok(stream) => stream.into_inner().message().await,
        Err(status) => Err(status),
    };
    answer.map_or_else(|status| rejection(&status), |it| without_ids(&format!("{it:?}")))
}

fn show<T: Debug>(answer: Result<Response<T>, Status>, clean: impl FnOnce(&mut T)) -> String {
    match answer {
        Ok(answer) => {
            let mut answer = answer.into_inner();
            clean(&mut answer);
            without_ids(&format!("{answer:?}"))
        }
        Err(status) => rejection(&status),
    }
}

fn rejection(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

/// Removes the cluster ID, member ID and Raft term, which may differ between two servers.
fn without_ids(text: &str) -> String {
    let mut kept = text.to_owned();
    for field in ["cluster_id: ", "member_id: ", "raft_term: "] {
        while let Some(at) = kept.find(field) {
            let rest = &kept[at + field.len()..];
            let digits = rest.find(|it: char| !it.is_ascii_digit()).unwrap_or(rest.len());
            kept.replace_range(at..at + field.len() + digits, "");
        }
    }
    kept
}
