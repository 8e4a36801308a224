//! The one value for whether a member serves, votes and leads.
//!
//! `quoin_node::service` derives it, and everything else only reads it. Members exchange it as
//! part of their [evidence](crate::HealthEvidence).

use serde::{Deserialize, Deserializer, Serialize};

/// A member's duties, each with the obstacle that keeps it from that one. The default is a member
/// without any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Service {
    /// Why it refuses clients. Such a member is *withdrawn*.
    #[serde(deserialize_with = "known_obstacle")]
    pub to_serving: Option<Obstacle>,
    /// Why it stays out of elections.
    #[serde(deserialize_with = "known_obstacle")]
    pub to_voting: Option<Obstacle>,
    /// Why it leaves the leadership to another voter, if one can take it.
    #[serde(deserialize_with = "known_obstacle")]
    pub to_leading: Option<Obstacle>,
}

/// The reason why a member does not serve, vote or lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Obstacle {
    /// It could serve alone, and first waits to be dialed by another side.
    Starting,
    /// It has lost its log, and the leader has yet to refill it.
    Rebuilding,
    /// It lacks disk space, or has yet to catch up after that.
    DiskFull,
    /// Its disk has stalled, or it has yet to catch up after that.
    DiskStalled,
    /// A working cluster lists it, but its files are restored or reverted.
    Outsider,
    /// Its state differs from that of a majority.
    Diverged,
    /// It has lost data to corruption.
    Corrupt,
}

impl Service {
    /// Returns whether the member refuses clients.
    #[must_use]
    pub fn is_withdrawn(self) -> bool {
        self.to_serving.is_some()
    }

    /// Returns whether the member is being rebuilt.
    #[must_use]
    pub fn is_rebuilding(self) -> bool {
        self.to_voting == Some(Obstacle::Rebuilding)
    }

    /// Returns whether the member leaves the cluster to another side.
    #[must_use]
    pub fn has_conceded(self) -> bool {
        self.to_voting == Some(Obstacle::Outsider)
    }
}

impl Obstacle {
    /// All obstacles, in the order of their discriminants.
    pub const ALL: [Self; 7] = [
        Self::Starting,
        Self::Rebuilding,
        Self::DiskFull,
        Self::DiskStalled,
        Self::Outsider,
        Self::Diverged,
        Self::Corrupt,
    ];

    /// Returns the name in metrics and reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Rebuilding => "rebuilding",
            Self::DiskFull => "disk-full",
            Self::DiskStalled => "disk-stalled",
            Self::Outsider => "outsider",
            Self::Diverged => "diverged",
            Self::Corrupt => "corrupt",
        }
    }

    /// Returns the [name](Self::name) of `obstacle` in a message, which is empty for none.
    #[must_use]
    pub fn name_of(obstacle: Option<Self>) -> String {
        obstacle.map_or("", Self::name).to_owned()
    }

    /// Returns the obstacle with this [name](Self::name).
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|obstacle| obstacle.name() == name)
    }

    /// Returns the text of the member's probes and errors.
    #[must_use]
    pub fn message(self) -> &'static str {
        match self {
            Self::Starting => "etcdserver: this member is starting",
            Self::Rebuilding => "etcdserver: this member is being rebuilt",
            Self::DiskFull => {
                "etcdserver: this member is short of disk space, or is catching up after that"
            }
            Self::DiskStalled => {
                "etcdserver: this member's disk has stalled, or it is catching up after that"
            }
            Self::Outsider => {
                "etcdserver: this member's data is not that of the working cluster that lists it; \
                 stop it and run `etcdctl member replace` on that cluster, or stop that cluster \
                 and restart this member"
            }
            Self::Corrupt => "etcdserver: this member has lost data to corruption",
            Self::Diverged => {
                "etcdserver: this member's data differs from that of the majority; unless it is \
                 rebuilt within a minute, stop it and run `etcdctl member replace`"
            }
        }
    }
}

/// Ignores the obstacles of later releases, which would otherwise invalidate a whole report.
fn known_obstacle<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Obstacle>, D::Error> {
    let name = Option::<String>::deserialize(input)?;
    Ok(name.as_deref().and_then(Obstacle::from_name))
}
