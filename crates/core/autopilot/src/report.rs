//! The request and the response of a probe. Both are sent as JSON, so fields may only be added.

use quoin_health::HealthEvidence;
use serde::{Deserialize, Serialize};

/// A node's identity and the settings that other nodes need to know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// The member ID that the node has, or will have once it is added.
    pub id: u64,
    /// The node's name, which survives the loss of its disk.
    pub name: String,
    /// The advertised peer URLs.
    pub peer_urls: Vec<String>,
    /// The initial cluster token. A node joins only a cluster with the same token.
    pub token: String,
    /// The expected number of voters, or 0 if autopilot is disabled.
    pub size: usize,
    /// The leader priority.
    pub priority: u32,
    /// Whether the node wants to be a read replica.
    pub is_replica: bool,
    /// Whether the node wants to be replaced.
    pub is_retiring: bool,
}

/// A probe request, which also introduces its sender.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The sender.
    pub profile: Profile,
    /// The sender's cluster, if it has one.
    pub cluster: Option<u64>,
    /// The IDs in the sender's membership.
    pub members: Vec<u64>,
}

/// A probe response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The responding node.
    pub profile: Profile,
    /// The peer URLs of the nodes that responded in its last round.
    pub contacts: Vec<String>,
    /// Whether it has data.
    pub state: NodeState,
}

/// Whether a node has data, and the facts that depend on that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeState {
    /// The node has no data.
    Blank {
        /// False if it knows that a cluster exists or has existed.
        may_found: bool,
        /// All nodes, sorted by ID, if it is ready to found a cluster with them.
        plan: Vec<Profile>,
        /// The cluster that it asks to be added to.
        wants: Option<u64>,
    },
    /// The node is a member, or was one.
    Member(MemberState),
}

/// A member's knowledge of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberState {
    /// The cluster ID.
    pub cluster: u64,
    /// The leader's ID, or 0.
    pub leader: u64,
    /// The current term.
    pub term: u64,
    /// The applied index.
    pub applied: u64,
    /// The term and the index of the last log entry, which may be acknowledged but not applied.
    pub last_entry: (u64, u64),
    /// False while the member is corrupt or being rebuilt.
    pub is_intact: bool,
    /// Whether the member lacks disk space, or nearly does.
    pub lacks_space: bool,
    /// The member's evidence of its health.
    pub evidence: HealthEvidence,
    /// The membership as of the applied index.
    pub seats: Vec<Seat>,
    /// Whether the sender of the probe has been removed from this cluster.
    pub is_caller_removed: bool,
}

/// One entry of the membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seat {
    /// The member ID.
    pub id: u64,
    /// The member's name, which may be empty until it has started.
    pub name: String,
    /// The recorded peer URLs.
    pub peer_urls: Vec<String>,
    /// Whether the member votes.
    pub role: SeatRole,
    /// Whether the member has published its attributes, which proves that it has had a log.
    pub is_started: bool,
}

/// The role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SeatRole {
    /// Counts toward the quorum.
    Voter,
    /// A spare, which may be promoted.
    Learner,
    /// Is never promoted.
    Replica,
}

/// The result of probing one address. A URL whose host has several addresses has several results.
#[derive(Clone, Debug)]
pub struct Probe {
    /// The probed URL.
    pub url: String,
    /// The response, or the reason why there is none.
    pub result: Result<Report, ProbeFailure>,
}

/// The reason why a probe has no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeFailure {
    /// The target runs, but has no autopilot, as etcd does not.
    Unsupported,
    /// Any other reason, for the operator.
    Failed(String),
}

impl std::fmt::Display for ProbeFailure {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unsupported => out.write_str("it has no autopilot"),
            Self::Failed(reason) => out.write_str(reason),
        }
    }
}

impl Report {
    /// Returns the node's state if it is a member of `cluster` and has not removed the prober. A
    /// copy that was started with `--force-new-cluster` keeps the cluster ID, but has removed all
    /// others.
    pub(crate) fn member_of(&self, cluster: u64) -> Option<&MemberState> {
        self.member().filter(|state| state.cluster == cluster && !state.is_caller_removed)
    }

    /// Returns the node's state if it is a leader.
    pub(crate) fn leader(&self) -> Option<&MemberState> {
        self.member().filter(|state| state.leader == self.profile.id)
    }

    pub(crate) fn member(&self) -> Option<&MemberState> {
        match &self.state {
            NodeState::Member(state) => Some(state),
            NodeState::Blank { .. } => None,
        }
    }
}

impl MemberState {
    pub(crate) fn seat(&self, id: u64) -> Option<&Seat> {
        self.seats.iter().find(|seat| seat.id == id)
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &Seat> {
        self.seats.iter().filter(|seat| seat.role == SeatRole::Voter)
    }
}

impl Seat {
    /// Returns the name for messages, or the ID if the member has no name yet.
    pub(crate) fn title(&self) -> String {
        if self.name.is_empty() { format!("{:x}", self.id) } else { self.name.clone() }
    }
}

/// Returns the responses among `probes`.
pub(crate) fn reports(probes: &[Probe]) -> impl Iterator<Item = &Report> + Clone {
    probes.iter().filter_map(|probe| probe.result.as_ref().ok())
}

/// Returns the responses that came from a URL that their sender advertises. Only such URLs are
/// entered into the membership.
pub(crate) fn verified(probes: &[Probe]) -> impl Iterator<Item = &Report> + Clone {
    probes.iter().filter_map(|probe| {
        probe.result.as_ref().ok().filter(|report| report.profile.peer_urls.contains(&probe.url))
    })
}

/// Returns a key that sorts `etcd-9` before `etcd-10`.
pub(crate) fn name_order(name: &str) -> (usize, &str) {
    (name.len(), name)
}
