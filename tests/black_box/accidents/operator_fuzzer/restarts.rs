//! Steps that start a program on a member's directory: with other flags, as the other program, on
//! an old copy, or while the directory is in use (`docs/guides/moving.md`).

use std::time::Duration;

use quoin_tests::cluster::Member;
use quoin_tests::server::{READY, Server};

use super::client::Client;
use super::files::{self, text};
use super::world::{Archive, Program, World};
use super::{Verdict, check, members, workload};

/// How long to observe a second process on a locked directory. etcd waits for the lock instead of
/// exiting.
const SECOND_PROCESS_TIME: Duration = Duration::from_secs(3);

pub(crate) fn restart(world: &mut World) -> Verdict {
    let at = world.pick(|_| true).expect("a member");
    if world.rng.chance(20) {
        world.stop_all(at)?;
        world.start_all();
        return Ok(());
    }
    world.stop(at)?;
    if world.nodes[at].archive.is_none() || world.rng.chance(20) {
        archive(world, at);
    }
    if world.can_spare(at) {
        let name = world.name(at);
        let other = world.pick(|it| !it.is_learner && it.config.name != name).expect("a voter");
        workload::write_batch_on(world, other)?;
    }
    world.start(at);
    if world.nodes[at].program == Program::Quoin && world.rng.chance(15) {
        std::thread::sleep(Duration::from_millis(world.rng.below(60)));
        world.kill(at);
        world.start(at);
    }
    Ok(())
}

/// Copies the directory of a stopped member.
fn archive(world: &mut World, at: usize) {
    let path = world.new_path("archive");
    files::pack(world.nodes[at].data_dir(), &path);
    world.note(format!("copy the directory of {} to {}", world.name(at), text(&path)));
    let (program, history) = (world.nodes[at].program, world.history().clone());
    let archive = Archive { path, program, history, epoch: world.epoch };
    if let Some(old) = world.nodes[at].archive.replace(archive) {
        files::remove(&old.path);
    }
}

/// Replaces etcd with quoin or quoin with etcd.
pub(crate) fn swap(world: &mut World) -> Verdict {
    let at = world.pick(|_| true).expect("a member");
    let is_clean = world.stop(at)?;
    if world.nodes[at].archive.is_none() || world.rng.chance(20) {
        archive(world, at);
    }
    let old = world.nodes[at].program;
    let mut may_refuse = world.nodes[at].has_leftovers;
    world.nodes[at].program = match old {
        Program::Etcd => Program::Quoin,
        Program::Quoin if world.rng.chance(50) => {
            let (from, to) = (world.nodes[at].data_dir().to_owned(), world.new_path("exported"));
            world.etcdutl_ok(&["export", "--data-dir", text(&from), "--output-dir", text(&to)])?;
            files::rename(&to, &from);
            (may_refuse, world.nodes[at].has_leftovers) = (false, false);
            Program::Etcd
        }
        Program::Quoin => {
            may_refuse |= !is_clean || world.nodes[at].has_placeholder();
            Program::Etcd
        }
    };
    world.start(at);
    if may_refuse && let Some(message) = check::serves_or_exits(world, at)? {
        // A refusal must leave the directory usable.
        world.note(format!("refused: {message}"));
        world.nodes[at].program = old;
        world.start(at);
    }
    Ok(())
}

/// Returns true if the member has an archive that is safe to unpack. An archive from another epoch
/// could silently violate Raft's assumptions, by making the member the only voter of a separate
/// cluster.
pub(crate) fn can_roll_back(world: &World, at: usize) -> bool {
    let node = &world.nodes[at];
    let is_current = node.archive.as_ref().is_some_and(|archive| archive.epoch == world.epoch);
    is_current && (world.nodes.len() == 1 || world.can_spare(at))
}

/// Unpacks an old archive over a member's directory, or in place of it.
pub(crate) fn roll_back(world: &mut World) -> Verdict {
    let candidates: Vec<_> =
        (0..world.nodes.len()).filter(|at| can_roll_back(world, *at)).collect();
    let at = *world.rng.pick(&candidates);
    let archive = world.nodes[at].archive.clone().expect("the step applies");
    world.stop(at)?;
    let is_over = world.rng.chance(75);
    unpack(world, at, &archive, is_over);
    if world.nodes.len() > 1 {
        if let Some(message) = check::serves_or_exits(world, at)? {
            world.note(format!("refused: {message}"));
            members::replace(world, at)?;
        }
        return Ok(());
    }
    // For a single member this is a restore. It may serve the old or the new history, but not a
    // mix.
    let newer = std::mem::replace(&mut *world.history(), archive.history.clone());
    let refusal = match check::survey(world) {
        Err(violation) if is_over => {
            *world.history() = newer;
            return check::all_serve(world).map_err(|also| format!("{violation}; and {also}"));
        }
        surveyed => surveyed?,
    };
    if is_over && let Some((_, refusal)) = refusal {
        world.note(format!("refused: {refusal:?}"));
        world.kill(at);
        unpack(world, at, &archive, false);
    }
    Ok(())
}

fn unpack(world: &mut World, at: usize, archive: &Archive, is_over: bool) {
    let place = if is_over { "over" } else { "in place of" };
    world.note(format!("unpack {} {place} {}", text(&archive.path), world.name(at)));
    let node = &mut world.nodes[at];
    if !is_over {
        files::remove(node.data_dir());
    }
    files::unpack(&archive.path, node.data_dir());
    (node.program, node.has_leftovers) = (archive.program, is_over);
    world.start(at);
}

/// Starts a second process, with ports of its own, on the directory of a running member.
pub(crate) fn start_second_process(world: &mut World) -> Verdict {
    let at = world.pick(|_| true).expect("a member");
    let is_etcd = world.nodes[at].program == Program::Quoin && !world.has_v2_keys;
    let program = if is_etcd && world.rng.chance(70) { Program::Etcd } else { Program::Quoin };
    world.note(format!("start {program:?} on the directory of the running {}", world.name(at)));
    let data_dir = world.nodes[at].data_dir().to_owned();
    let config = Member { data_dir, ..Member::single_member(world.dir.path(), "intruder") };
    let mut intruder = Server::spawn(&world.launch(&config, program));
    intruder.wait_exit(SECOND_PROCESS_TIME);
    let log = intruder.log_text();
    // Without peers the process may never become ready, but Raft still writes to the WAL.
    let runs = log.contains(READY) || log.contains("became follower");
    if runs || Client::anonymous(&config.client_url).ids().is_ok() {
        return Err(format!("two processes run on one directory\n{}", intruder.log_tail()));
    }
    let last = log.lines().last().unwrap_or_default();
    if program == Program::Quoin
        && intruder.try_exit().is_some()
        && !last.contains(text(&config.data_dir))
    {
        return Err(format!("the refusal does not name the directory: {last}"));
    }
    Ok(())
}
