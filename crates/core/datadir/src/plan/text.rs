//! Describes plans to the operator.

use std::fmt;
use std::path::Path;

use quoin_store::ClusterVersion;

use super::{Base, Remedy, Step, TornCopy};
use crate::DataDir;

impl Remedy {
    /// Returns the remedy for the member in `dir`, with the command to run.
    #[must_use]
    pub fn text(self, dir: &DataDir) -> String {
        let root = dir.root();
        let wal = dir.wal();
        let store = dir.store();
        let flags = path_flags(dir);

        match self {
            Self::ForceNewCluster => format!(
                "if this is a copy of a running member and its cluster is gone, start once with \
                 `etcd {flags} --force-new-cluster` and the member's other flags"
            ),
            Self::Salvage => {
                format!("if no other member has the data, run `{}`", salvage_command(dir))
            }
            Self::UseEtcdData => format!(
                "to continue with etcd's data, run `mv {} {}; rm -f {}`",
                quoted(&store),
                quoted(&store.with_extension("old")),
                quoted(&wal.join("synced"))
            ),
            Self::SetWalDir => format!(
                "start with `etcd --data-dir {} --wal-dir DIR`, where DIR holds this member's log",
                quoted(&root)
            ),
            Self::FinishRebuild => format!(
                "to complete the rebuild, start with `etcd {flags}` and the member's other flags"
            ),
            Self::Rejoin => format!("start with `etcd {flags} --autopilot-size N`"),
            Self::Restore => {
                "run `etcdutl snapshot restore FILE --data-dir DIR` with an empty DIR".to_owned()
            }
            Self::Downgrade => {
                let ClusterVersion { major, minor, .. } = ClusterVersion::NEWEST;
                format!("start the newer etcd, and run `etcdctl downgrade enable {major}.{minor}`")
            }
            Self::FixAccess => format!(
                "check the owner and the mode of the file with `ls -lR {}`, and that this release \
                 is not older than the one that wrote it",
                quoted(&root)
            ),
        }
    }
}

/// Returns the command that writes what is intact in `dir` to a snapshot.
#[must_use]
pub fn salvage_command(dir: &DataDir) -> String {
    format!("etcdutl salvage {} --output salvaged.db", path_flags(dir))
}

fn path_flags(dir: &DataDir) -> String {
    let root = dir.root();
    let mut flags = format!("--data-dir {}", quoted(&root));
    if dir.wal() != DataDir::new(&root).wal() {
        flags += &format!(" --wal-dir {}", quoted(&dir.wal()));
    }
    flags
}

/// Quotes a path for a shell.
fn quoted(path: &Path) -> String {
    shlex::try_quote(&path.to_string_lossy()).unwrap_or_default().into_owned()
}

impl fmt::Display for Base {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Empty => "the empty state",
            Self::Checkpoint => "the checkpoint",
            Self::Database => "member/snap/db",
        })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Set(marker) => write!(f, "create the marker {}", marker.name()),
            Self::Clear(marker) => write!(f, "remove the marker {}", marker.name()),
            Self::SetAside => write!(f, "rename the removed member's directories to *.kept-<n>"),
            Self::Quarantine(_) => write!(f, "rename the corrupt directories to *.damaged"),
            Self::CleanUp => write!(f, "clean up after a rebuild"),
            Self::DiscardPartialStore => write!(f, "delete the partial store of the rebuild"),
            Self::CreateDirectories => write!(f, "create missing directories"),
            Self::CreateLog => write!(f, "create an empty log"),
            Self::ForgetSyncedMark => write!(f, "accept that the log lacks its newest entries"),
            Self::AdoptReceived(id) => write!(f, "make {id} the newest checkpoint"),
            Self::DiscardReceived(id) => write!(f, "delete {id}, which the log does not record"),
            Self::KeepStore => write!(f, "rename member/store to store.kept-<n>"),
            Self::KeepLog => write!(f, "copy the log to wal.kept-<n>"),
            Self::RemoveLeftovers => write!(f, "delete the segments of an interrupted checkpoint"),
            Self::Import => write!(f, "import member/snap/db"),
            Self::Rebase { base, index, .. } => write!(f, "continue {base} at entry {index}"),
            Self::OpenLog(base) => write!(f, "open the log after {base}"),
            Self::ConfirmBase => write!(f, "delete unused store files, and record the lineage"),
            Self::WriteInitialEntries => write!(f, "add the initial members"),
            Self::SkipTerms => write!(f, "enter a later term than the lost entries"),
            Self::RemoveOthers => write!(f, "remove all other members"),
        }
    }
}

impl fmt::Display for TornCopy {
    /// Names the entries that are lost by starting from this copy of a running member.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kept, known, is_log_short } = *self;
        match (known > kept, is_log_short) {
            (true, true) => write!(f, "entries {} to {known}, and later ones", kept.next()),
            (true, false) => write!(f, "entries {} to {known}", kept.next()),
            (false, true) => write!(f, "the entries after {kept}"),
            (false, false) => write!(f, "any entries after {kept}"),
        }
    }
}
