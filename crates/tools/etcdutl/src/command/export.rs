//! `export`: converts the data directory of a stopped quoin member to etcd's format.
//!
//! The implementation is in `quoin_datadir::export`, which the simulator runs too.

use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_datadir::export::{ExportDirError, Exported, export};
use quoin_raft::Index;
use quoin_store::{ClusterVersion, Fatal};

use super::salvage::with_salvage_hint;
use crate::action::{UtlAction, UtlCommand, UtlInvocation, group};
use crate::files::{check_exists, create_dir_durably, path_of};
use crate::version::{self, TargetVersion};

const HELP: &str = "\
Creates an etcd data directory from the data directory of a stopped quoin member.

etcd starts on the result with the same flags, as the same member of the same cluster, with all keys
and the member's Raft vote. The source is not modified. Start only one of the two, never both.

If a log entry crashes quoin, give its index as --stop-before. The export then leaves that entry and
the later ones for etcd to apply.

etcd rejects a cluster version above its own. Use --target-version to lower the cluster version,
with the same value for all members.
";

static FLAGS: &[Flag] = &[
    Flag::text("data-dir", "path to the data directory of a stopped member (required)"),
    Flag::text("wal-dir", "path to the member's WAL directory (default: inside --data-dir)"),
    Flag::text("output-dir", "path of the etcd data directory to create (required)"),
    Flag::text("target-version", "etcd version that will use the exported directory, such as 3.6"),
    Flag::int("stop-before", "index of the first log entry to leave for etcd to apply"),
];

pub(super) const COMMAND: UtlCommand = UtlCommand {
    short: "Converts a quoin data directory to etcd's format",
    long: HELP,
    flags: FLAGS,
    group: group::MIGRATION,
    ..UtlCommand::new("export", UtlAction::Export)
};

/// The first etcd version that does not serve v2 data.
const WITHOUT_V2: TargetVersion = TargetVersion { major: 3, minor: 6 };
const NO_V2: &str = "Warning: the directory has v2 keys, users or roles, so etcd 3.6 refuses \
    to start on it, and 3.7 ignores them. Use --target-version=3.5 or 3.4, with an etcd of that \
    version.\n";

/// The oldest etcd version that can start on an exported directory.
const OLDEST: TargetVersion = TargetVersion { major: 3, minor: 4 };
/// The etcd version that understands every entry that a quoin member writes.
const CURRENT: TargetVersion = TargetVersion { major: 3, minor: 7 };

pub(super) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    invocation.require(&["data-dir", "output-dir"])?;
    let flags = &invocation.flags;
    let etcd_version = match flags.text("target-version") {
        none if none.is_empty() => None,
        text => Some(version::read(&text, OLDEST)?),
    };
    let version = etcd_version.map(|TargetVersion { major, minor }| ClusterVersion {
        major,
        minor,
        patch: 0,
    });

    let stop_before = match u64::try_from(flags.int("stop-before")) {
        Ok(0) if !flags.is_set("stop-before") => None,
        Ok(index @ 1..) => Some(Index(index)),
        _ => return Err(Exit::failure("--stop-before must be the index of a log entry")),
    };

    let data_dir = path_of(flags.text("data-dir").as_bytes());
    check_exists(invocation.fs.as_ref(), &data_dir).map_err(Exit::failure)?;
    let source = invocation.data_dir();

    let target = path_of(flags.text("output-dir").as_bytes());
    create_dir_durably(invocation.fs.as_ref(), &target).map_err(Exit::failure)?;
    let exported = export(&invocation.fs, &source, &target, version, stop_before);
    let exported = exported.map_err(|error| Exit::failure(with_hint(&error)))?;
    let Exported { metadata, index, revision, version, .. } = exported;

    let lacks_v2 = |version: ClusterVersion| {
        TargetVersion { major: version.major, minor: version.minor } >= WITHOUT_V2
    };
    if exported.is_v2_used && version.is_none_or(lacks_v2) {
        output::eprint(NO_V2);
    }
    if let Some(url) = exported.dropped_witness {
        output::eprint(&format!(
            "Warning: the export omits the witness {url}, because etcd cannot use one. The cluster \
             needs a majority of its voters. Start etcd without --witness.\n"
        ));
    }
    output::eprint(&format!(
        "Warning: {} and {} are the same member. Start only one of them, and move the other \
         away.\n",
        data_dir.display(),
        target.display()
    ));
    if let Some(older) = etcd_version.filter(|version| *version < CURRENT) {
        output::eprint(&format!(
            "Warning: etcd {older} can panic on the entries of quoin members. Stop and export all \
             members before you start it.\n"
        ));
    }

    let version = version.map_or("none".to_owned(), |version| version.to_string());
    output::print(&format!(
        "Member {:x} of cluster {:x} exported to {}: index {index}, revision {revision}, cluster \
         version {version}\n",
        metadata.node.0,
        metadata.cluster,
        target.display()
    ))
}

/// Adds the next step to an error.
fn with_hint(error: &ExportDirError) -> String {
    match error {
        ExportDirError::Entry(
            Fatal::Undecodable { index, .. }
            | Fatal::Unsupported { index, .. }
            | Fatal::ConfChange { index, .. },
        ) => format!("{error}; --stop-before={index} leaves it to etcd"),
        other => with_salvage_hint(other),
    }
}
