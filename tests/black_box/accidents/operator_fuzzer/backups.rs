//! Steps that lose the cluster and restore it: from a snapshot, from a copy of `member/snap/db`, or
//! from a continuous backup (`docs/guides/restore.md`).

use std::path::{Path, PathBuf};

use quoin_tests::ctl::{Etcdctl, Outcome};
use quoin_tests::{metrics, programs};
use tonic::Status;

use super::client::{Client, PASSWORD};
use super::files::{self, text};
use super::history::History;
use super::world::{Program, World, wait_for};
use super::{Verdict, workload};

pub(crate) fn save_snapshot(world: &mut World) -> Verdict {
    let (at, path) = (world.pick_voter(), world.new_path("snapshot"));
    world.note(format!("save {} from {}", text(&path), world.name(at)));
    let ctl = Etcdctl::new(&programs::subject_etcdctl(), &[world.nodes[at].url().to_owned()]);
    let user = format!("--user=root:{PASSWORD}");
    wait_for("snapshot save", || match ctl.run(&[&user, "snapshot", "save", text(&path)]) {
        Outcome { code: 0, .. } => Ok(()),
        Outcome { stderr, .. } => Err(Status::unknown(stderr)),
    })?;
    let status = world.etcdutl_ok(&["snapshot", "status", text(&path), "-w", "json"])?;
    let status: serde_json::Value = serde_json::from_str(&status).map_err(|it| it.to_string())?;
    let history = world.history().clone();
    if status["revision"].as_i64() < Some(history.revision()) {
        return Err(format!("the snapshot lacks revision {}: {status}", history.revision()));
    }
    world.snapshots.push((path, history));
    Ok(())
}

pub(crate) fn restore_snapshot(world: &mut World) -> Verdict {
    if world.snapshots.is_empty() {
        save_snapshot(world)?;
        workload::write_batch(world)?;
    }
    let (path, history) = world.rng.pick(&world.snapshots).clone();
    world.kill_all();
    restore_file(world, &path, history, "--skip-hash-check=false")
}

/// Restores from a copy of `member/snap/db`, as etcd documents for a lost cluster. After a clean
/// stop, that file contains every write.
pub(crate) fn restore_database(world: &mut World) -> Verdict {
    let (at, path) = (world.pick_voter(), world.new_path("database"));
    world.terminate(at)?;
    let database = world.nodes[at].data_dir().join("member/snap/db");
    std::fs::copy(&database, &path).map_err(|error| format!("{}: {error}", text(&database)))?;
    if world.nodes[at].has_placeholder() {
        let to = world.new_path("unrestored");
        let args =
            ["snapshot", "restore", text(&path), "--skip-hash-check", "--data-dir", text(&to)];
        let outcome = world.etcdutl(&args);
        if outcome.code == 0 || !outcome.stderr.contains("marker") {
            return Err(format!("the restore does not reject the placeholder: {outcome:?}"));
        }
        world.start(at);
        return Ok(());
    }
    world.kill_all();
    let history = world.history().clone();
    restore_file(world, &path, history, "--skip-hash-check")
}

pub(crate) fn restore_file(
    world: &mut World,
    file: &Path,
    history: History,
    hash_flag: &str,
) -> Verdict {
    discard_cluster(world);
    let (cluster, bumps) = (world.initial_cluster(), world.rng.chance(30));
    for at in 0..world.nodes.len() {
        let member = world.nodes[at].config.clone();
        let mut args = vec!["snapshot", "restore", text(file), hash_flag, "--name", &member.name];
        args.extend(["--data-dir", text(&member.data_dir), "--initial-cluster", &cluster]);
        args.extend(["--initial-advertise-peer-urls", &member.peer_url]);
        if bumps {
            args.extend(["--bump-revision=1000", "--mark-compacted"]);
        }
        world.etcdutl_ok(&args)?;
    }
    *world.history() = history;
    world.start_all();
    Ok(())
}

/// Deletes the data of the stopped members, and keeps the voters' addresses for a new cluster.
fn discard_cluster(world: &mut World) {
    for node in &mut world.nodes {
        files::remove(node.data_dir());
        node.program = Program::Quoin;
        (node.has_joined, node.is_forced, node.has_leftovers) = (false, false, false);
    }
    world.nodes.retain(|node| !node.is_learner);
    world.epoch += 1;
}

/// Kills all members, sometimes one earlier than the rest, injects at most one fault, and restores
/// the continuous backup. The restore must contain every shipped write or report the cause of its
/// failure.
pub(crate) fn restore_backup(world: &mut World) -> Verdict {
    let last = world.pick(|it| !it.is_learner && it.has_flag("backup-to")).expect("step applies");
    let name = world.name(last);
    if let Some(early) = world.pick(|node| node.config.name != name)
        && world.can_spare(early)
    {
        if world.nodes[early].has_flag("backup-to") {
            wait_until_shipped(world, early)?;
        }
        world.kill(early);
    }
    for _ in 0..2 {
        workload::write_batch_on(world, last)?;
        wait_until_shipped(world, last)?;
    }
    let (member_id, _) = world.retry(last, "status", Client::ids)?;
    world.kill_all();
    let timeline = newest_timeline(world, member_id)?;
    let damaged = match world.rng.below(4) {
        0 => None,
        1 if world.nodes.len() == 1 => restart_wiped(world).map(|()| None)?,
        _ => Some(corrupt_object(world, &timeline)),
    };
    discard_cluster(world);
    let mut args = Vec::new();
    if world.rng.chance(20) {
        let earlier_by = world.rng.between(0, 3);
        let revision = world.history().revision() - earlier_by;
        args.push(format!("--at={revision}"));
        world.history().truncate(revision);
    }
    if world.rng.chance(30) {
        args.push("--bump-revision=0".to_owned());
    }
    let mut outcome = run_restore(world, &args);
    if let Some((path, intact)) = &damaged {
        std::fs::write(path, intact).expect("the object can be written");
    }
    if outcome.code != 0 {
        let object = damaged.as_ref().and_then(|(path, _)| path.file_name()?.to_str());
        let mut causes = ["--timeline", "missing", "gap"].into_iter().chain(object);
        if !causes.any(|cause| outcome.stderr.contains(cause)) {
            return Err(format!("the restore fails and names no cause: {}", outcome.stderr));
        }
        world.note(format!("refused: {}", outcome.stderr.lines().next().unwrap_or_default()));
        let name = timeline.file_name().expect("a directory").display();
        args.push(format!("--timeline={name}"));
        outcome = run_restore(world, &args);
    }
    adopt_restored(world, &outcome)
}

fn wait_until_shipped(world: &World, at: usize) -> Verdict {
    let (url, revision) = (world.nodes[at].url(), world.history().revision());
    wait_for(&format!("the backup of revision {revision}"), || {
        let shipped = metrics::page(url).values("quoin_backup_shipped_revision", &[]);
        let is_shipped = shipped.iter().any(|shipped| *shipped as i64 >= revision);
        is_shipped.then_some(()).ok_or_else(|| Status::unavailable(format!("at {shipped:?}")))
    })
}

/// Returns the directory of the timeline that the member wrote to most recently.
fn newest_timeline(world: &World, member_id: u64) -> Verdict<PathBuf> {
    let objects = files::list(&world.dir.join("backup"));
    let own = objects.iter().filter(|path| text(path).contains(&format!("-{member_id:016x}-")));
    let newest = own.max_by_key(|path| path.metadata().and_then(|it| it.modified()).ok());
    let timeline = newest.and_then(|path| path.ancestors().nth(2));
    timeline.map(Path::to_owned).ok_or_else(|| format!("member {member_id:x} has no timeline"))
}

/// Simulates a lost volume: a supervisor restarts the member, which bootstraps an empty cluster.
fn restart_wiped(world: &mut World) -> Verdict {
    world.note("wipe the member and start it with the same flags");
    let node = &mut world.nodes[0];
    files::remove(node.data_dir());
    node.config.initial_cluster = format!("{}={}", node.config.name, node.config.peer_url);
    node.config.settings.retain(|(flag, _)| *flag != "initial-cluster-state");
    world.start_unchanged(0);
    world.nodes[0].server().wait_log("passed a test restore", super::world::TIMEOUT)?;
    world.stop(0).map(drop)
}

/// Corrupts or deletes one object of a timeline, and returns its path and original contents.
fn corrupt_object(world: &mut World, timeline: &Path) -> (PathBuf, Vec<u8>) {
    let mut rng = world.rng.fork();
    let log = files::list(&timeline.join("log"));
    let path = match log.last() {
        Some(newest) if rng.chance(50) => newest.clone(),
        _ => rng.pick(&files::list(timeline)).clone(),
    };
    let intact = std::fs::read(&path).expect("the object can be read");
    // Never delete the newest object: the result is a valid older backup, so the loss is
    // undetectable.
    let is_inner = log.contains(&path) && log.last() != Some(&path);
    let done = match rng.below(3) {
        0 if is_inner => {
            files::remove(&path);
            "delete".to_owned()
        }
        0 | 1 => format!("truncate to {} bytes", files::truncate(&path, &mut rng)),
        _ => format!("flip a bit at byte {} of", files::flip_bit(&path, &mut rng)),
    };
    world.note(format!("{done} {}", text(&path)));
    (path, intact)
}

fn run_restore(world: &mut World, extra: &[String]) -> Outcome {
    let (from, to) = (world.backup_url(), world.dir.join("restored"));
    let cluster = world.initial_cluster();
    files::remove(&to);
    let mut args = vec!["restore", "--from", &from, "--data-dir", text(&to), "--all-members"];
    args.extend(["--initial-cluster", &cluster]);
    args.extend(extra.iter().map(String::as_str));
    world.etcdutl(&args)
}

fn adopt_restored(world: &mut World, outcome: &Outcome) -> Verdict {
    let reported = outcome.stdout.split_once("Restored revision ");
    let reported = reported.and_then(|(_, rest)| rest.split(' ').next()?.parse::<i64>().ok());
    let shipped = world.history().revision();
    if outcome.code != 0 || reported < Some(shipped) {
        return Err(format!("the restore does not reach revision {shipped}: {outcome:?}"));
    }
    world.note(outcome.stdout.lines().next().unwrap_or_default());
    for node in &world.nodes {
        let restored = world.dir.join(format!("restored/{}.etcd", node.config.name));
        files::rename(&restored, node.data_dir());
    }
    world.start_all();
    Ok(())
}
