//! Steps that delete, truncate, corrupt or roll back one file of a member, and then repair it.
//!
//! One file at a time, because the loss of a file together with all evidence of it is undetectable.
//! A step leaves no corruption behind, so the next one can demand that every member serves.

use std::path::{Path, PathBuf};

use quoin_tests::rng::Rng;
use quoin_tests::server::READY;
use tonic::{Code, Status};

use super::check::{self, NotServingReason};
use super::client::{Client, PREFIX};
use super::files::{self, text};
use super::world::{Node, Program, World, wait_for};
use super::{Verdict, backups, members, workload};
use crate::storage::short_log::ACCEPTED;

/// Path fragments that identify kinds of files. The kind is drawn before the file, so that kinds
/// with many files do not dominate.
const KINDS: &[&str] = &[
    "/checkpoint-",
    "/segment-",
    "/segment-",
    ".wal",
    "/snap/",
    "/",
    "/values-",
    "/values-",
    "/keys-",
    "/keys-",
];

/// A corrupted file and its contents after the corruption.
struct InjectedCorruption {
    path: PathBuf,
    contents: Vec<u8>,
    is_bit_flip: bool,
}

impl InjectedCorruption {
    /// Returns true if the member has neither replaced nor removed the file, and so may still hit
    /// the corruption.
    fn is_still_present(&self) -> bool {
        self.path.is_file() && files::contents(&self.path).starts_with(&self.contents)
    }
}

pub(crate) fn corrupt_file(world: &mut World) -> Verdict {
    let at = world.pick(|node| node.program == Program::Quoin).expect("the step applies");
    if world.can_spare(at) && world.rng.chance(60) {
        corrupt_spare_member(world, at)
    } else {
        corrupt_stopped_cluster(world, at)
    }
}

/// Corrupts or wipes a member that the quorum does not need. It must either rebuild itself from its
/// peers or be replaceable.
fn corrupt_spare_member(world: &mut World, at: usize) -> Verdict {
    world.stop(at)?;
    let corrupt_file = if world.rng.chance(15) {
        world.note(format!("wipe {}", world.name(at)));
        files::remove(world.nodes[at].data_dir());
        world.nodes[at].is_forced = false;
        None
    } else {
        let rng = world.rng.fork();
        Some(inject(world, at, rng))
    };
    world.start(at);
    if corrupt_file.is_none() && has_cluster_id_mismatch(world, at)? {
        world.note("refusal: cluster ID mismatch");
        return members::replace(world, at);
    }
    let refusal = check::serves_or_exits(world, at)?;
    if refusal.is_some() || corrupt_file.is_some_and(|corrupt_file| corrupt_file.is_still_present())
    {
        world.note(format!("refusal: {refusal:?}"));
        members::replace(world, at)?;
    }
    Ok(())
}

/// Returns true if the wiped member logs a cluster ID mismatch. It derives the ID from its flags,
/// which may differ from the cluster's bootstrap flags. As in etcd, it then keeps running without a
/// quorum.
fn has_cluster_id_mismatch(world: &mut World, at: usize) -> Verdict<bool> {
    let server = world.nodes[at].server();
    wait_for("the start of the wiped member", || {
        let (has_exited, log) = (server.try_exit().is_some(), server.log_text());
        let is_mismatch = log.contains("cluster ID mismatch");
        let is_decided = is_mismatch || has_exited || log.contains(READY);
        is_decided.then_some(is_mismatch).ok_or_else(|| Status::unavailable("not ready"))
    })
}

/// Stops the cluster and applies the same corruption to one or more members. If any member then
/// refuses to serve or reports a loss, restores all of them from intact copies.
fn corrupt_stopped_cluster(world: &mut World, first: usize) -> Verdict {
    world.stop_all(first)?;
    let (rng, mut copies, mut damages) = (world.rng.fork(), Vec::new(), Vec::new());
    for at in 0..world.nodes.len() {
        copies.push(world.new_path("intact"));
        files::pack(world.nodes[at].data_dir(), &copies[at]);
        if at == first || (world.nodes[at].program == Program::Quoin && world.rng.chance(50)) {
            damages.push(inject(world, at, rng.clone()));
        }
    }
    world.start_all();
    let surveyed = check::survey(world);
    // Without an intact quorum, members start on a log that has lost its end, and say so.
    let reports_loss = world.nodes.iter_mut().any(|it| it.server().log_text().contains(ACCEPTED));
    let refusal = if reports_loss { None } else { surveyed?.map(|(_, refusal)| refusal) };
    world.note(format!("refusal: {refusal:?}, reported loss: {reports_loss}"));
    let is_single = world.nodes.len() == 1;
    if is_single && damages[0].is_bit_flip && matches!(refusal, Some(NotServingReason::Corrupt)) {
        check_one_key_is_lost(world)?;
    }
    let mut needs_repair =
        refusal.is_some() || damages.iter().any(InjectedCorruption::is_still_present);
    if world.rng.chance(60) && is_single && needs_repair && !reports_loss {
        needs_repair = !salvage(world, &damages[0])?;
    }
    if needs_repair || reports_loss {
        world.kill_all();
        world.note("restore the intact copies");
        for (node, copy) in world.nodes.iter().zip(&copies) {
            files::remove(node.data_dir());
            files::unpack(copy, node.data_dir());
        }
        world.start_all();
    }
    copies.iter().for_each(|copy| files::remove(copy));
    Ok(())
}

/// Checks that one corrupt record makes at most one key unreadable, even after clients use that
/// key.
fn check_one_key_is_lost(world: &mut World) -> Verdict {
    let live = world.history().live();
    let unreadable = world.retry(0, "reading each key", |client| {
        let mut unreadable = Vec::new();
        for write in &live {
            match client.read(&write.key) {
                Err(status) if status.code() == Code::DataLoss => unreadable.push(write),
                result => result?,
            }
        }
        Ok(unreadable)
    })?;
    if unreadable.len() > 1 {
        return Err(format!("one flipped bit makes {} keys unreadable", unreadable.len()));
    }
    for write in unreadable {
        let outcome = Client::root(world.nodes[0].url())
            .and_then(|client| workload::compare_value(&client, write));
        world.note(format!("compare the value of {:?}: {outcome:?}", write.key));
    }
    world.kill(0);
    world.start(0);
    match check::survey(world)? {
        Some((_, NotServingReason::Exited(message))) => {
            Err(format!("one corrupt record prevents the start: {message}"))
        }
        Some((_, NotServingReason::Corrupt)) | None => Ok(()),
    }
}

/// Salvages a single-member cluster, and restores the result if the report lists every affected
/// key. Returns true if it restored.
fn salvage(world: &mut World, corrupt_file: &InjectedCorruption) -> Verdict<bool> {
    world.kill(0);
    let (dir, output) = (world.nodes[0].data_dir().to_owned(), world.new_path("salvaged"));
    let outcome = world.etcdutl(&["salvage", "--data-dir", text(&dir), "--output", text(&output)]);
    world.note(outcome.stdout.lines().take(40).collect::<Vec<_>>().join(" | "));
    if !matches!(outcome.code, 0 | 3) && corrupt_file.is_bit_flip {
        return Err(format!("one flipped bit fails the salvage: {}", outcome.stderr));
    }
    if !output.exists() || outcome.stdout.lines().any(|line| line.starts_with("loss: ")) {
        return Ok(false);
    }
    let mut history = world.history().clone();
    let listed = outcome.stdout.lines().filter_map(|line| line.split_once(" key: \""));
    for (_, key) in listed.filter(|(_, key)| key.starts_with(PREFIX)) {
        history.mark_uncertain(key.trim_end_matches('"').to_owned().into());
    }
    backups::restore_file(world, &output, history, "--skip-hash-check=false")?;
    Ok(true)
}

fn inject(world: &mut World, at: usize, mut rng: Rng) -> InjectedCorruption {
    let node = &world.nodes[at];
    let all = files::list(node.data_dir());
    let of_kind = |kind: &&str| all.iter().filter(|path| text(path).contains(kind)).collect();
    let kinds: Vec<Vec<&PathBuf>> = KINDS.iter().map(of_kind).collect();
    let kinds: Vec<_> = kinds.into_iter().filter(|files| !files.is_empty()).collect();
    let (kind, action) = (rng.pick(&kinds), rng.below(10));
    let mut path = (*rng.pick(kind)).clone();
    let done = match action {
        0..=2 => {
            if action == 0 && !path.with_file_name("wal").is_dir() {
                path.pop();
            }
            files::remove(&path);
            "delete".to_owned()
        }
        3 | 4 if roll_back_file(node, &path) => "roll back".to_owned(),
        3..=5 => format!("truncate to {} bytes", files::truncate(&path, &mut rng)),
        _ => format!("flip a bit at byte {} of", files::flip_bit(&path, &mut rng)),
    };
    world.note(format!("{done} {}", text(&path)));
    // Deleting this file is the documented way to force a new cluster again.
    world.nodes[at].is_forced &= !path.ends_with("member/forced");
    let contents = if path.is_file() { files::contents(&path) } else { Vec::new() };
    InjectedCorruption { path, contents, is_bit_flip: action > 5 }
}

/// Replaces a file with its version from the member's archive. Returns false if there is none.
fn roll_back_file(node: &Node, path: &Path) -> bool {
    let Some(archive) = &node.archive else { return false };
    let name = text(path.strip_prefix(node.data_dir()).expect("a file of the member"));
    let is_archived = files::tar(&["-tf", text(&archive.path)]).lines().any(|line| line == name);
    if is_archived {
        files::tar(&["-C", text(node.data_dir()), "-xf", text(&archive.path), name]);
    }
    is_archived
}
