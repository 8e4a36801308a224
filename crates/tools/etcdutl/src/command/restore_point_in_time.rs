//! `restore`: creates the data directories of a new cluster from a point in a continuous backup.
//!
//! Invariants:
//! - Each member is built in a scratch directory inside its data directory, and is published with
//!   an atomic rename. A server refuses to start on a directory that contains only the scratch
//!   directory.
//! - The cluster and member IDs depend on the restored point. Members of the old cluster, and
//!   members restored to different points, therefore cannot join each other.

use std::path::PathBuf;
use std::sync::Arc;

use quoin_api::etcdserverpb::AlarmType;
use quoin_backup::{Point, RESTORE_SCRATCH, RestorePlan, RestoreTarget, Scratch};
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Flag, FlagValues};
use quoin_cli::moment::{RESTORED_REVISION, restore_point};
use quoin_cli::output;
use quoin_datadir::DataDir;
use quoin_store::Store;
use quoin_vfs::FileSystem;

use super::backup_listing::{BackupListing, FROM, KEY_FILE, TIMELINE};
use crate::action::{UtlAction, UtlCommand, UtlInvocation};
use crate::cluster::{RestoredCluster, url_map};
use crate::files::{create_dir_durably, failed, sync_dir};
use crate::new_member::NewMember;

pub(super) const AT: Flag = Flag::text(
    "at",
    "state to restore: 10m (ago), 2026-03-01T14:30:00Z, a revision or entry:<index>",
)
.with_default("latest");

const HELP: &str = "\
Restores a continuous backup, at a revision or a time, to the data directories of a new cluster.

By default, the member --name is restored to --data-dir. With --all-members, every member of
--initial-cluster is restored to a directory <name>.etcd inside --data-dir.

The new cluster starts one billion revisions after the highest revision in the backup, and all
earlier revisions count as compacted, so that watchers and caches detect the restore and resync.
";

static FLAGS: &[Flag] = &[
    FROM,
    AT,
    RESTORED_REVISION,
    KEY_FILE,
    TIMELINE,
    Flag::text("data-dir", "path of the data directory to create (required)"),
    Flag::text("initial-cluster", "members of the new cluster, as name=url,name=url")
        .with_default("default=http://localhost:2380"),
    Flag::text("initial-cluster-token", "token that identifies the new cluster")
        .with_default("etcd-cluster"),
    Flag::text("name", "name of the member to restore (optional for a single-member cluster)"),
    Flag::bool("all-members", "restore every member of --initial-cluster"),
    Flag::int(
        "bump-revision",
        "amount to add to the restored revision instead of the default; 0 keeps the history",
    ),
];

pub(super) const COMMAND: UtlCommand = UtlCommand {
    short: "Restores a continuous backup to a new cluster, at a revision or a time",
    long: HELP,
    flags: FLAGS,
    exact_match_only: true,
    ..UtlCommand::new("restore", UtlAction::Restore)
};

/// The default revision bump: more revisions than a cluster is likely to have created after its
/// last backed-up write.
const REVISION_MARGIN: i64 = 1_000_000_000;
const MEMBER: &str = "member";
const ALARMS: &str = "Warning: the restored state has active alarms, which block requests. Clear \
    them with `etcdctl --endpoints=URL alarm disarm`.\n";
const WITNESS: &str = "Warning: the old cluster has a witness, so half of its voters can still \
    accept writes. Unless this is a clone, make sure that no old member starts again.\n";

/// Parses `--at` or `--rev`. An exact time is taken as it is, because the clock of this machine may
/// be behind that of the backup.
pub(super) fn restore_target(flags: &FlagValues) -> Result<RestoreTarget, Exit> {
    match flags.text("at").parse() {
        Ok(target) if !flags.is_set("rev") => Ok(target),
        Ok(_) | Err(_) => restore_point(flags)?.parse().map_err(Exit::bad_arguments),
    }
}

pub(super) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    invocation.require(&["from", "data-dir"])?;
    let (flags, fs) = (&invocation.flags, &invocation.fs);
    let target = restore_target(flags)?;
    if flags.int("bump-revision") < 0 {
        return Err(Exit::bad_arguments("--bump-revision must not be negative"));
    }
    let members = Destination::all(flags).map_err(Exit::bad_arguments)?;
    let backup = BackupListing::open(invocation)?;
    let explain = |error| {
        let hint = "Nothing was restored. --timeline and --at select another source or point.";
        Exit::failure(format!("{error}\n{hint}\nThe backup has:\n{}", backup.describe()))
    };
    let plan = RestorePlan::new(&backup.repository, &backup.timelines, target).map_err(explain)?;
    let scratches = members.iter().map(|member| member.claim(fs.as_ref()));
    let scratches: Vec<Scratch> = scratches.collect::<Result<_, _>>().map_err(Exit::failure)?;
    let store = quoin_backup::restore(&backup.repository, &plan, &scratches[0]).map_err(explain)?;

    let (timeline, index, revision) = (plan.timeline.id, store.applied().0, store.revision());
    let mut lines = report(&backup, &plan, Point { index, revision, ..Point::default() });
    let bump = match flags.is_set("bump-revision") {
        true => flags.int("bump-revision"),
        false => (backup.highest_revision - revision).max(0).saturating_add(REVISION_MARGIN),
    };
    let point = format!("--timeline {timeline} --at entry:{index} --bump-revision {bump}");
    let token = format!("{} {point}", flags.text("initial-cluster-token"));
    let cluster = members[0].cluster(&token).map_err(Exit::failure)?;
    let has_others = cluster.members.len() > members.len();
    let had_witness = store.view().membership().witness().is_some();
    let mut store = store.into_new_cluster_with_v2(cluster.members);
    if bump > 0 {
        let too_far = |_| Exit::failure(format!("cannot bump the revision by {bump}"));
        store.skip_revisions(bump).map_err(too_far)?;
    }
    // Write all members before publishing any, so that a full disk leaves no partial cluster.
    for (member, scratch) in members.iter().zip(&scratches) {
        member.write(fs, scratch, &token, &mut store).map_err(Exit::failure)?;
    }
    lines.push(format!("The new cluster {:x} starts at revision {}", cluster.id, store.revision()));
    for (member, scratch) in members.iter().zip(&scratches) {
        member.publish(fs.as_ref(), scratch).map_err(Exit::failure)?;
        lines.push(format!("Member {}: {}", member.name, member.data_dir.display()));
    }
    if has_others {
        lines.push(format!("Restore the other members with: {point}"));
    }
    if !store.view().alarms(AlarmType::None).is_empty() {
        output::eprint(ALARMS);
    }
    if had_witness {
        output::eprint(WITNESS);
    }
    output::print(&(lines.join("\n") + "\n"))
}

/// Returns the report lines that state which revisions are restored and which are omitted.
fn report(backup: &BackupListing, plan: &RestorePlan<'_>, restored: Point) -> Vec<String> {
    let (timeline, revision) = (plan.timeline, restored.revision);
    let mut lines = vec![format!("Restored revision {revision} from timeline {}", timeline.id)];
    lines.extend(plan.complete.map(|at| format!("It has every write acknowledged before {at}")));
    let all = [backup.timelines.as_slice(), &backup.others].concat();
    let omissions = quoin_backup::omissions(&backup.repository, &all, timeline, restored);
    lines.extend(omissions.iter().map(ToString::to_string));
    lines.push(format!("The new cluster lacks any write that followed revision {revision}"));
    lines
}

/// A member to restore.
struct Destination {
    name: String,
    peer_urls: String,
    initial_cluster: String,
    data_dir: PathBuf,
}

impl Destination {
    /// Returns the members selected by `--name` or `--all-members`. The result is never empty.
    fn all(flags: &FlagValues) -> Result<Vec<Self>, String> {
        let (initial_cluster, chosen) = (flags.text("initial-cluster"), flags.text("name"));
        let (root, wants_all) = (PathBuf::from(flags.text("data-dir")), flags.bool("all-members"));
        let mut urls = url_map(&initial_cluster)?;
        let is_clear = if chosen.is_empty() { wants_all || urls.len() < 2 } else { !wants_all };
        if !is_clear {
            return Err("specify either --name or --all-members".to_owned());
        }
        urls.retain(|name, _| chosen.is_empty() || *name == chosen);
        if urls.is_empty() {
            return Err(format!("--initial-cluster has no member {chosen:?}"));
        }
        let member = |(name, urls): (String, Vec<String>)| {
            if wants_all && name.contains('/') {
                return Err(format!(
                    "{name:?} is not a valid directory name; restore it with --name"
                ));
            }
            let data_dir = if wants_all { root.join(format!("{name}.etcd")) } else { root.clone() };
            let (peer_urls, initial_cluster) = (urls.join(","), initial_cluster.clone());
            let member = Self { name, peer_urls, initial_cluster, data_dir };
            // Validate now, to fail before a long download.
            member.cluster("").map(|_| member)
        };
        urls.into_iter().map(member).collect()
    }

    fn cluster(&self, token: &str) -> Result<RestoredCluster, String> {
        RestoredCluster::read(&self.initial_cluster, token, &self.name, &self.peer_urls)
    }

    /// Creates the data directory, checks that it is empty, and creates the scratch directory
    /// inside it.
    fn claim(&self, fs: &dyn FileSystem) -> Result<Scratch, String> {
        let dir = &self.data_dir;
        create_dir_durably(fs, dir)?;
        let names = fs.list(dir).map_err(|error| failed("open", dir, &error))?;
        // The root of a new volume contains `lost+found`.
        if names.iter().any(|name| name != RESTORE_SCRATCH && name != "lost+found") {
            return Err(format!(
                "data-dir {dir:?} is not empty; move it away or choose another directory"
            ));
        }
        let scratch = Scratch::create(&dir.join(RESTORE_SCRATCH));
        scratch.map(Scratch::without_reserve).map_err(|error| error.to_string())
    }

    fn write(
        &self,
        fs: &Arc<dyn FileSystem>,
        scratch: &Scratch,
        token: &str,
        store: &mut Store,
    ) -> Result<(), String> {
        let (data_dir, cluster) = (scratch.path().to_owned(), self.cluster(token)?);
        let member = NewMember { wal_dir: DataDir::new(&data_dir).wal(), data_dir, cluster };
        member.write_files(fs, store)
    }

    fn publish(&self, fs: &dyn FileSystem, scratch: &Scratch) -> Result<(), String> {
        let temp_path = &scratch.path().join(MEMBER);
        let renamed = fs.rename(temp_path, &self.data_dir.join(MEMBER));
        renamed.map_err(|error| failed("rename", temp_path, &error))?;
        sync_dir(fs, &self.data_dir)
    }
}
