//! The actions that a survey can lead to.

use quoin_store::HistoryChange;

use crate::startup::StartStep;

/// Something that a member does because of a survey.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LifeAction {
    /// Take this step of the start.
    Start(StartStep),
    /// Stop the member.
    Leave(Departure),
    /// Propose the CORRUPT alarm for the whole cluster.
    RaiseAlarm,
    /// Propose this history.
    Adopt(HistoryChange),
    /// Transfer the leadership to this voter.
    TransferLeader(u64),
    /// Restart, to be rebuilt from the other members.
    Rebuild(RebuildCause),
    /// Clear the CORRUPT alarm that the member may have had before its rebuild.
    ClearAlarm,
}

/// The reason why a running member stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// A forced member has removed it. It keeps its files, and its supervisor decides.
    Superseded,
    /// The side that it has conceded to has stopped. It keeps its files too.
    Outlasted,
    /// It has lost its data and has bootstrapped again. It sets the new files aside, and rejoins.
    Refounded,
    /// The operator has kept another history. It sets its files aside, and joins that one.
    Discarded,
}

/// The reason why a member needs a rebuild.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RebuildCause {
    /// It has lost data to corruption.
    Corrupt,
    /// Its state after this entry differs from that of a majority with the same history.
    Diverged(u64),
    /// Its v2 store lacks keys that etcd has dropped.
    StaleV2,
}
