//! `restore`: creates the data directories of a new cluster from a point in a continuous backup.
//!
//! Invariants:
//! - Each member is built in a scratch directory inside its data directory, and is published with
//!   an atomic rename. A server refuses to start on a directory that contains only the scratch
//!   directory.
//! - The cluster and member IDs depend on the restored point. Members of the old cluster, and
//!   members restored to different points, therefore cannot join each other.

use std::path::{Path, PathBuf};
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

use super::backup_choice;
use super::backup_listing::{BackupListing, FROM, KEY_FILE, TIMELINE};
use super::restore::{REQUIRE_AUTH, check_auth};
use crate::action::{UtlAction, UtlCommand, UtlInvocation, group};
use crate::cluster::{RestoredCluster, url_map};
use crate::config_file::{self, CONFIG_FILE};
use crate::files::{create_dir_durably, failed, sync_dir};
use crate::handover::Handover;
use crate::new_member::{NewMember, check_no_wal, is_unused, remove_permission};

pub(super) const AT: Flag = Flag::text(
    "at",
    "state to restore: 10m (ago), 2026-03-01T14:30:00Z, a revision or entry:<index>",
)
.with_default("latest");

const HELP: &str = "\
Restores a continuous backup, at a revision or a time, to the data directories of a new cluster.

By default, the member --name is restored to --data-dir. With --all-members, every member of
--initial-cluster is restored to a directory <name>.etcd inside --data-dir.

--config-file takes the backup, its keys, the directories and the members from the member's
configuration file. If root runs the command, the result belongs to the owner of an existing data
directory, or else to the system account that owns its parent.

The new cluster starts one billion revisions after the highest revision in the backup, and all
earlier revisions count as compacted, so that watchers and caches detect the restore and resync.
";

static FLAGS: &[Flag] = &[
    CONFIG_FILE,
    FROM,
    AT,
    RESTORED_REVISION,
    KEY_FILE,
    TIMELINE,
    REQUIRE_AUTH,
    Flag::text("data-dir", "path of the data directory to create (required)"),
    Flag::text("wal-dir", "path of the WAL directory to create (default: inside --data-dir)"),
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
    group: group::BACKUP,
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
    let has_members_from_file = config_file::supplies_members(&invocation.flags);
    let invocation = &checked(invocation)?;
    let flags = &invocation.flags;
    let target = restore_target(flags)?;
    let members = Destination::all(flags).map_err(Exit::bad_arguments)?;
    let handover = Handover::plan(&members[0].data_dir, members[0].wal_dir.as_deref());
    let handover = handover.filter(|_| flags.is_set(CONFIG_FILE.name));

    let restored = restore(invocation, target, &members, has_members_from_file);
    // A failure can leave new parent directories, which would hide the owner from the next attempt.
    let handed_over = handover.as_ref().map_or(Ok(()), |handover| match restored {
        Ok(_) => handover.apply(),
        Err(_) => handover.apply_to_new(),
    });
    let report = restored?;
    handed_over.map_err(Exit::failure)?;
    output::print(&report)
}

/// Writes the members, and returns the report.
fn restore(
    invocation: &UtlInvocation,
    target: RestoreTarget,
    members: &[Destination],
    has_members_from_file: bool,
) -> Result<String, Exit> {
    let flags = &invocation.flags;
    let fs = &invocation.fs;
    let has_config_file = flags.is_set(CONFIG_FILE.name);
    let backup = BackupListing::open(invocation)?;

    let plan = members[0].plan(fs, &backup, target)?;
    let scratches = members.iter().map(|member| member.claim(fs));
    let scratches: Vec<Scratch> = scratches.collect::<Result<_, _>>().map_err(Exit::failure)?;
    for member in members {
        remove_permission(fs.as_ref(), &member.data_dir).map_err(Exit::failure)?;
    }
    let store = quoin_backup::restore(&backup.repository, &plan, &scratches[0]);
    let store = store.map_err(|error| backup.explain(&error))?;
    check_auth(&store, flags.bool(REQUIRE_AUTH.name)).map_err(Exit::failure)?;

    let (timeline, index, revision) = (plan.timeline.id, store.applied().index, store.revision());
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
    if has_config_file {
        config_file::check_members(store.membership(), &cluster.members, has_members_from_file)
            .map_err(Exit::failure)?;
    }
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

    note_end(target, &plan);
    if !store.view().alarms(AlarmType::None).is_empty() {
        output::eprint(ALARMS);
    }
    if had_witness {
        output::eprint(WITNESS);
    }
    Ok(lines.join("\n") + "\n")
}

/// Asks the operator to check the time of the latest state, because a backup that has lost its
/// newest objects looks complete.
fn note_end(target: RestoreTarget, plan: &RestorePlan<'_>) {
    if target == RestoreTarget::Latest
        && let Some(end) = plan.complete
    {
        output::eprint(&format!(
            "Note: the backup ends at {end}. If the old cluster accepted writes after that, they \
             are not restored; check that the backup is complete.\n"
        ));
    }
}

/// Validates the flags, and adds those of the configuration file.
fn checked(invocation: &UtlInvocation) -> Result<UtlInvocation, Exit> {
    let flags = &invocation.flags;
    if flags.bool("all-members") && (flags.is_set(CONFIG_FILE.name) || flags.is_set("wal-dir")) {
        let message = "--all-members cannot be combined with --config-file or --wal-dir";
        return Err(Exit::bad_arguments(message));
    }

    let invocation = config_file::complete(invocation)?;
    invocation.require(&["from", "data-dir"])?;
    if flags.int("bump-revision") < 0 {
        return Err(Exit::bad_arguments("--bump-revision must not be negative"));
    }
    Ok(invocation)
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
    /// `None` for the default, which is inside the data directory.
    wal_dir: Option<PathBuf>,
}

impl Destination {
    /// Returns the members selected by `--name` or `--all-members`. The result is never empty.
    fn all(flags: &FlagValues) -> Result<Vec<Self>, String> {
        let initial_cluster = flags.text("initial-cluster");
        let chosen = flags.text("name");
        let root = PathBuf::from(flags.text("data-dir"));
        let wants_all = flags.bool("all-members");

        let mut urls = url_map(&initial_cluster)?;
        let is_clear = if chosen.is_empty() { wants_all || urls.len() < 2 } else { !wants_all };
        if !is_clear {
            return Err("specify either --name or --all-members".to_owned());
        }
        urls.retain(|name, _| chosen.is_empty() || *name == chosen);
        if urls.is_empty() {
            return Err(format!("--initial-cluster has no member {chosen:?}"));
        }

        let wal_dir = flags.typed("wal-dir").filter(|dir| !dir.is_empty()).map(PathBuf::from);
        let member = |(name, urls): (String, Vec<String>)| {
            if wants_all && name.contains('/') {
                return Err(format!(
                    "{name:?} is not a valid directory name; restore it with --name"
                ));
            }

            let data_dir = if wants_all { root.join(format!("{name}.etcd")) } else { root.clone() };
            let member = Self {
                name,
                peer_urls: urls.join(","),
                initial_cluster: initial_cluster.clone(),
                data_dir,
                wal_dir: wal_dir.clone(),
            };
            // Validate now, to fail before a long download.
            member.cluster("").map(|_| member)
        };
        urls.into_iter().map(member).collect()
    }

    fn cluster(&self, token: &str) -> Result<RestoredCluster, String> {
        RestoredCluster::read(&self.initial_cluster, token, &self.name, &self.peer_urls)
    }

    /// Resolves `target`. A choice between histories is prepared in the data directory, because
    /// a restored state fits on that disk.
    fn plan<'a>(
        &self,
        fs: &Arc<dyn FileSystem>,
        backup: &'a BackupListing,
        target: RestoreTarget,
    ) -> Result<RestorePlan<'a>, Exit> {
        let is_new = self.data_dir.symlink_metadata().is_err();
        let plan = backup_choice::plan(backup, target, || self.claim(fs));
        if is_new && plan.is_err() {
            // This fails if the directory is still absent, or no longer empty.
            fs.remove(&self.data_dir).ok();
        }
        plan
    }

    /// Creates the data directory, checks that it is empty, and creates the scratch directory
    /// inside it.
    fn claim(&self, shared_fs: &Arc<dyn FileSystem>) -> Result<Scratch, String> {
        let (fs, dir) = (shared_fs.as_ref(), &self.data_dir);
        create_dir_durably(fs, dir)?;
        let names = fs.list(dir).map_err(|error| failed("open", dir, &error))?;
        if names.iter().any(|name| name != RESTORE_SCRATCH && !is_unused(fs, dir, name)) {
            return Err(format!(
                "data-dir {dir:?} is not empty; move it away or choose another directory"
            ));
        }
        self.wal_dir.iter().try_for_each(|wal_dir| check_no_wal(fs, wal_dir))?;

        let scratch = Scratch::create_in(Arc::clone(shared_fs), &dir.join(RESTORE_SCRATCH));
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
        let member = NewMember { wal_dir: self.unpublished_wal_dir(&data_dir), data_dir, cluster };
        member.write_files(fs, store)
    }

    /// Returns where to write the WAL. Outside `member`, it may be on another file system, so it is
    /// written in place.
    fn unpublished_wal_dir(&self, scratch: &Path) -> PathBuf {
        let Some(wal_dir) = &self.wal_dir else { return DataDir::new(scratch).wal() };
        match wal_dir.strip_prefix(self.data_dir.join(MEMBER)) {
            Ok(rest) => scratch.join(MEMBER).join(rest),
            Err(_) => wal_dir.clone(),
        }
    }

    fn publish(&self, fs: &dyn FileSystem, scratch: &Scratch) -> Result<(), String> {
        let temp_path = &scratch.path().join(MEMBER);
        let renamed = fs.rename(temp_path, &self.data_dir.join(MEMBER));
        renamed.map_err(|error| failed("rename", temp_path, &error))?;
        sync_dir(fs, &self.data_dir)
    }
}
