//! Steps that change the membership or the leader, as in `docs/guides/members.md`.

use quoin_api::etcdserverpb::{
    MemberAddRequest, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberRemoveRequest, MoveLeaderRequest,
};
use tonic::Status;

use super::world::{Program, World};
use super::{Verdict, check, files};

pub(crate) const MEMBERS_MAX: usize = 4;
const JOIN_ATTEMPTS: usize = 10;

/// Adds a voter, or up to three learners.
pub(crate) fn grow(world: &mut World) -> Verdict {
    let is_learner = world.rng.chance(70);
    let count = if is_learner { 1 + world.rng.below(3) as usize } else { 1 };
    for _ in 0..count.min(MEMBERS_MAX - world.nodes.len()) {
        let like = world.pick_voter();
        add(world, world.nodes[like].program, is_learner)?;
    }
    Ok(())
}

fn add(world: &mut World, program: Program, is_learner: bool) -> Verdict {
    let via = world.pick_voter();
    let at = world.push_node(program);
    (world.nodes[at].is_learner, world.nodes[at].has_joined) = (is_learner, true);
    world.note(format!("add {} on {}, learner: {is_learner}", world.name(at), world.name(via)));
    let peer_urls = vec![world.nodes[at].config.peer_url.clone()];
    let request = MemberAddRequest { peer_ur_ls: peer_urls, is_learner };
    let is_added = world.retry(via, "member add", |client| {
        match client.send("Cluster/MemberAdd", &request) {
            Err(status) if status.message().contains("too many learner") => Ok(false),
            Err(status) if status.message().contains("Peer URLs already exists") => Ok(true),
            result => result.map(|()| true),
        }
    })?;
    if !is_added {
        world.note("refused: too many learners");
        world.nodes.pop();
        return Ok(());
    }
    world.start(at);
    for _ in 0..JOIN_ATTEMPTS {
        let surveyed = check::survey(world);
        let node = &mut world.nodes[at];
        let log = node.server().try_exit().map(|_| node.server().log_text()).unwrap_or_default();
        if log.contains("too many learner") {
            // As in etcd, a member checks its own limit when it joins.
            node.config.settings.push(("max-learners", "3".to_owned()));
        } else if !log.contains("member count is unequal") {
            return surveyed.map(drop);
        }
        // An unequal member count means that the peer had not applied the change yet, so retry.
        world.start_unchanged(at);
    }
    Ok(())
}

fn id_of(world: &World, at: usize, via: usize) -> Verdict<u64> {
    let peer_url = &world.nodes[at].config.peer_url;
    world.retry(via, "member list", |client| {
        let request = MemberListRequest { linearizable: true };
        let list: MemberListResponse = client.call("Cluster/MemberList", &request)?;
        let member = list.members.iter().find(|member| member.peer_ur_ls.contains(peer_url));
        member.map(|member| member.id).ok_or_else(|| Status::not_found(peer_url))
    })
}

pub(crate) fn promote(world: &mut World) -> Verdict {
    let at = world.pick(|node| node.is_learner).expect("the step applies");
    let via = world.pick_voter();
    world.note(format!("promote {} on {}", world.name(at), world.name(via)));
    let request = MemberPromoteRequest { id: id_of(world, at, via)? };
    world.retry(via, "member promote", |client| {
        match client.send("Cluster/MemberPromote", &request) {
            Err(status) if status.message().ends_with("only promote a learner member") => Ok(()),
            result => result,
        }
    })?;
    world.nodes[at].is_learner = false;
    world.epoch += 1;
    Ok(())
}

pub(crate) fn shrink(world: &mut World) -> Verdict {
    let has_other_voters = world.voters().len() > 1;
    let at = world.pick(|node| node.is_learner || has_other_voters).expect("the step applies");
    remove(world, at)
}

fn remove(world: &mut World, at: usize) -> Verdict {
    let name = world.name(at);
    let via = world.pick(|it| !it.is_learner && it.config.name != name).expect("another voter");
    world.note(format!("remove {name} on {}", world.name(via)));
    let request = MemberRemoveRequest { id: id_of(world, at, via)? };
    world.retry(via, "member remove", |client| {
        match client.send("Cluster/MemberRemove", &request) {
            Err(status) if status.message().contains("member not found") => Ok(()),
            result => result,
        }
    })?;
    // The process is killed only after the others have shown that they do not need it.
    let removed = world.nodes.remove(at);
    world.epoch += 1;
    check::all_serve(world)?;
    drop(removed.server);
    files::remove(&removed.config.data_dir);
    Ok(())
}

/// Removes a member that the quorum does not need, and adds an empty one.
pub(crate) fn replace(world: &mut World, at: usize) -> Verdict {
    let (program, is_learner) = (world.nodes[at].program, world.nodes[at].is_learner);
    world.kill(at);
    remove(world, at)?;
    add(world, program, is_learner)
}

pub(crate) fn move_leader(world: &mut World) -> Verdict {
    let to = world.pick_voter();
    world.note(format!("move the leadership to {}", world.name(to)));
    let voters = world.voters();
    let ids: Vec<u64> = voters.iter().map(|at| id_of(world, *at, to)).collect::<Verdict<_>>()?;
    world.retry(to, "move-leader", |client| {
        let (target_id, leader_id) = client.ids()?;
        if target_id == leader_id {
            return Ok(());
        }
        let leader = ids.iter().position(|id| *id == leader_id);
        let leader = voters[leader.ok_or_else(|| Status::unavailable("no leader"))?];
        let leader = super::client::Client::root(world.nodes[leader].url())?;
        leader.send("Maintenance/MoveLeader", &MoveLeaderRequest { target_id })
    })
}

/// Discards all members but one, and restarts that one with `--force-new-cluster`. Sometimes leaves
/// the flag in its configuration.
pub(crate) fn force_new_cluster(world: &mut World) -> Verdict {
    let at = world.pick(|node| !node.is_learner && !node.is_forced).expect("the step applies");
    world.stop_all(at)?;
    let mut survivor = world.nodes.swap_remove(at);
    world.nodes.drain(..).for_each(|lost| files::remove(lost.data_dir()));
    (survivor.program, survivor.is_forced) = (Program::Quoin, true);
    // If an earlier forced start left this file behind, the member would ignore the flag.
    files::remove(&survivor.data_dir().join("member/forced"));
    world.nodes.push(survivor);
    world.epoch += 1;
    world.start(0);
    check::all_serve(world)?;
    if world.rng.chance(40) {
        world.terminate(0)?;
        world.nodes[0].is_forced = false;
        world.start(0);
    }
    Ok(())
}
