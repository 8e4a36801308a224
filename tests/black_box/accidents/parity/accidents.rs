//! The accidents, and the layouts in which they can happen.

use super::scenario::{Installer, Layout};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Accident {
    /// A cleanup job deletes `*.tmp` under a running member, whose WAL then rotates.
    DeletedTemporaryFiles,
    /// The WAL, the database or the whole data directory of a running member is deleted.
    DeletedFiles,
    /// The data directory of a running member is moved away, and later back.
    MovedDirectory,
    /// The data directory of a running member is replaced by a copy.
    ReplacedByCopy,
    /// A backup is restored into the place of all running members, which then restart.
    RestoredIntoPlace,
    /// A backup is restored on one member, with the flags that it has.
    RestoredOnOneMember,
    /// Another program fills one disk.
    FullDisk,
    /// Another user's program fills an ext4 volume, up to the reserve for root.
    OnlyRootHasSpace,
    /// The syncs of one member, or of several, never return.
    HungDisks,
    /// Each sync of every member takes longer than an election timeout, for a while.
    SlowDisks,
    /// The power fails, and the disks have ignored the last syncs of the WAL.
    LostLogTail,
    /// All members are lost, and restored from a copy of one's `member/snap/db`.
    RestoredFromDatabase,
    /// The parent of the data directory gets mode 0711 and another owner.
    UnlistableParent,
    /// A member restarts without its volume, while the others run or before they boot.
    LostVolume,
    /// The first member's volume is reverted to when it was alone.
    RevertedToSoleMember,
    /// A volume is reverted to before another member was replaced.
    RevertedBeforeReplacement,
    /// A member is forced into a new cluster. The others boot later, keep running, or run on disks
    /// that hang. The operator then keeps the forced member, or stops it.
    FormerMembersReturn,
    /// A failover manager forces the same survivor at each of two failures.
    ForcedTwice,
    /// A firewall rejects new connections to a peer port, and keeps the established ones.
    NewConnectionsRejected,
    /// A firewall rejects all connections to a peer port. The member can still dial.
    InboundRejected,
    /// A member's name does not resolve.
    UnknownName,
    /// A member is down, and the name server does not respond to queries for it.
    SilentNameServer,
    /// A peer certificate is replaced by an expired one, one of another CA, or without its key.
    WrongCertificate,
    /// A member's CA file is replaced ahead of its restart, and a peer restarts first.
    StagedCa,
    /// All members restart at the moment when a client would have renewed its lease.
    MissedRenewal,
    /// A client renews a lease on a slow link, while it receives a large response.
    SlowLink,
    /// A cluster that has run etcd gets the image under test, with a memory limit. A sole member
    /// has a long log.
    ImageSwap,
    /// Likewise, but one member was once restored from a snapshot that lacked an unused lease,
    /// a key or a role.
    ImageSwapAfterUnevenRestore,
    /// One machine is off.
    MemberDown,
    /// Each member restarts in turn.
    RollingRestart,
    /// A member is removed, and added again without its data.
    Replacement,
    /// All processes are killed, and start again.
    PowerCut,
}

use Accident::*;

impl Accident {
    /// A change of this list gives each seed another scenario, and each known case another seed.
    pub(super) const ALL: &[Self] = &[
        DeletedTemporaryFiles,
        DeletedFiles,
        MovedDirectory,
        ReplacedByCopy,
        RestoredIntoPlace,
        RestoredOnOneMember,
        FullDisk,
        OnlyRootHasSpace,
        HungDisks,
        SlowDisks,
        LostLogTail,
        RestoredFromDatabase,
        UnlistableParent,
        LostVolume,
        RevertedToSoleMember,
        RevertedBeforeReplacement,
        FormerMembersReturn,
        ForcedTwice,
        NewConnectionsRejected,
        InboundRejected,
        UnknownName,
        SilentNameServer,
        WrongCertificate,
        StagedCa,
        MissedRenewal,
        SlowLink,
        ImageSwap,
        ImageSwapAfterUnevenRestore,
        MemberDown,
        RollingRestart,
        Replacement,
    ];

    /// Routine events, which often expose a lasting condition.
    pub(super) const ROUTINE: &[Self] = &[RollingRestart, Replacement, PowerCut];

    pub(super) fn suits(self, layout: &Layout) -> bool {
        let has_peers = layout.size > 1;
        match self {
            // etcd keeps these loads in memory, so timing would decide whether it is killed.
            DeletedTemporaryFiles | SlowLink => !layout.has_memory_limit,
            OnlyRootHasSpace => layout.runs_as_root,
            UnlistableParent => !layout.runs_as_root,
            RevertedToSoleMember => has_peers && layout.installer != Installer::Static,
            RevertedBeforeReplacement | FormerMembersReturn => layout.size == 3,
            ImageSwapAfterUnevenRestore => layout.size == 3,
            ForcedTwice => layout.size == 2,
            RestoredOnOneMember | MemberDown | Replacement => has_peers,
            NewConnectionsRejected | InboundRejected => has_peers,
            UnknownName | SilentNameServer => has_peers && layout.has_names,
            WrongCertificate | StagedCa => has_peers && layout.has_peer_tls,
            ImageSwap => layout.has_memory_limit && layout.size != 2,
            DeletedFiles | MovedDirectory | ReplacedByCopy | RestoredIntoPlace => true,
            SlowDisks | LostLogTail | RestoredFromDatabase | MissedRenewal => true,
            FullDisk | HungDisks | LostVolume | RollingRestart | PowerCut => true,
        }
    }

    /// Returns whether this is a condition that lasts until its repair, while more can happen.
    pub(super) fn lasts(self) -> bool {
        let of_a_host = [FullDisk, OnlyRootHasSpace, HungDisks, UnlistableParent, MemberDown];
        let of_a_link = [NewConnectionsRejected, InboundRejected, UnknownName, SilentNameServer];
        let of_tls = [WrongCertificate, StagedCa];
        of_a_host.contains(&self) || of_a_link.contains(&self) || of_tls.contains(&self)
    }

    pub(super) fn may_follow(self, first: Self) -> bool {
        let fills = |it| matches!(it, FullDisk | OnlyRootHasSpace);
        let is_traced_twice = first == HungDisks && matches!(self, SlowDisks | FormerMembersReturn);
        let is_filled_twice = fills(self) && fills(first);
        self != first && !self.starts_on_etcd() && !is_filled_twice && !is_traced_twice
    }

    pub(super) fn starts_on_etcd(self) -> bool {
        matches!(self, ImageSwap | ImageSwapAfterUnevenRestore)
    }

    /// Returns whether the operator destroys or forks data, so that etcd may lose writes too.
    pub(super) fn endangers_data(self) -> bool {
        let is_harmless = [DeletedTemporaryFiles, SlowDisks, MissedRenewal, SlowLink, ImageSwap];
        !self.lasts() && !is_harmless.contains(&self) && !Self::ROUTINE.contains(&self)
    }
}
