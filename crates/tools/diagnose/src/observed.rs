//! What was observed of a cluster within some seconds.
//!
//! Everything here goes into the file for a bug report, so nothing here holds a value, and keys
//! stand only in [`Writes`] and [`Values`], which can leave them out.

use serde::{Serialize, Serializer};

use crate::{Metrics, Values, Writes};

/// What was observed of a cluster.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Observed {
    /// Seconds since 1970, by the clock of the machine that looked.
    pub time: f64,
    /// Those of the member list; if no server gave one, the endpoints that were asked.
    pub members: Vec<Member>,
    /// Endpoints that belong to another cluster than the others.
    pub foreign_endpoints: Vec<String>,
    /// Alarms that are raised.
    pub alarms: Vec<Alarm>,
    /// How many keys there are.
    pub keys: Option<u64>,
    /// How many leases there are.
    pub leases: Option<u64>,
    /// What was written meanwhile.
    pub writes: Option<Writes>,
    /// The values that were looked at.
    pub values: Option<Values>,
    /// The certificate that the command shows to servers.
    pub certificates: Vec<Certificate>,
    /// What could not be observed.
    pub gaps: Vec<Gap>,
}

impl Observed {
    /// Returns the members that answered, with what they said of themselves.
    pub(crate) fn answering(&self) -> impl Iterator<Item = (&Member, &Status)> {
        self.members.iter().filter_map(|member| Some((member, member.status.as_ref()?)))
    }
}

/// One member, as it was seen from outside.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Member {
    /// Zero if no server said who it is.
    #[serde(serialize_with = "hexadecimal")]
    pub id: u64,
    /// Its name, or the endpoint if no server said who it is; empty if it has never started.
    pub name: String,
    /// Whether it has no vote.
    pub is_learner: bool,
    /// Where it was asked, or would be.
    pub endpoint: String,
    /// Whether a connection could be opened.
    pub takes_connections: bool,
    /// Why it did not answer; empty if it did.
    pub failure: String,
    /// What it said of itself in the end.
    pub status: Option<Status>,
    /// What it had counted in the beginning.
    #[serde(skip)]
    pub before: Metrics,
    /// What it had counted in the end.
    pub metrics: Metrics,
    /// How long small requests took that it answers alone, in milliseconds.
    pub round_trips_ms: Vec<f64>,
    /// How long reads took that need a majority, in milliseconds.
    pub reads_ms: Vec<f64>,
    /// Why such a read failed; empty if none did.
    pub read_failure: String,
    /// How its clock differs from that of the machine that looked.
    pub clock: Option<Clock>,
    /// The certificates that it shows.
    pub certificates: Vec<Certificate>,
}

impl Member {
    /// What it is called in texts.
    pub(crate) fn title(&self) -> String {
        match self.name.as_str() {
            "" => format!("member {:x}", self.id),
            name => name.to_owned(),
        }
    }

    /// Returns by how much a counter grew while it was looked at; none if it is not known.
    pub(crate) fn growth(&self, name: &str) -> Option<f64> {
        let growth = self.metrics.value(name)? - self.before.value(name)?;
        // A process that started anew meanwhile counts from zero.
        (growth >= 0.0).then_some(growth)
    }
}

/// What a member says of itself. Zero stands for what it does not say.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Status {
    /// The version that it runs.
    pub version: String,
    /// Who it says it is.
    #[serde(serialize_with = "hexadecimal")]
    pub member_id: u64,
    /// Zero if it knows no leader.
    #[serde(serialize_with = "hexadecimal")]
    pub leader: u64,
    /// The newest revision.
    pub revision: u64,
    /// The last entry that it has applied.
    pub applied_index: u64,
    /// Bytes of its database.
    pub db_bytes: u64,
    /// Bytes of them that are in use.
    pub db_used_bytes: u64,
    /// Bytes that the database may have.
    pub quota_bytes: u64,
}

/// A state that a cluster is in until somebody ends it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Alarm {
    /// Who raised it.
    #[serde(serialize_with = "hexadecimal")]
    pub member_id: u64,
    /// `NOSPACE`, `CORRUPT`, or a name that is not known here.
    pub name: String,
}

/// By how many seconds a clock is ahead of that of the machine that looked: servers tell the time
/// in whole seconds, and an answer takes time.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Clock {
    /// At least.
    pub low_s: f64,
    /// At most.
    pub high_s: f64,
}

impl Clock {
    /// Returns what two observations of one clock say together.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { low_s: self.low_s.max(other.low_s), high_s: self.high_s.min(other.high_s) }
    }
}

/// A certificate and when it is valid, in seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Certificate {
    /// Who shows it.
    pub holder: String,
    /// From when on.
    pub begins: u64,
    /// Until when.
    pub ends: u64,
}

/// Something that could not be observed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Gap {
    /// What.
    pub what: String,
    /// Why not.
    pub why: String,
}

/// Writes an ID as etcd's tools show it. Many readers of JSON would round a number.
fn hexadecimal<S: Serializer>(id: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&format!("{id:x}"))
}
