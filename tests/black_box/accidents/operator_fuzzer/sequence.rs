//! Runs one fuzzer sequence: sets up a random cluster, then runs random steps and checks each.
//!
//! Most bugs need several related steps in a row, which a uniform choice rarely produces. A
//! sequence therefore draws most of its steps from one theme, and the rest from all themes.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::Duration;

use quoin_api::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, MemberUpdateRequest,
    RangeRequest, RangeResponse,
};
use quoin_tests::server::Server;
use tonic::{Code, Status};

use super::client::{Client, PASSWORD};
use super::files::{self, text};
use super::history::Write;
use super::workload::with_traffic;
use super::world::{Program, World, wait_for};
use super::{
    Verdict, backups, check, damage, is_skipped, large_store, members, restarts, workload,
};

const STEPS: usize = 6;
/// The percentage of steps drawn from a random theme.
const STRAY_PERCENT: u64 = 12;
/// Duration of an `Idle` step: long enough for periodic work, such as lease checkpoints.
const IDLE_TIME: Duration = Duration::from_secs(11);
/// How many times to run a sequence before a port conflict counts as a failure.
const PORT_ATTEMPTS: usize = 3;
/// Archives in `tests/data/compat`, and whether they have users and v2 keys.
const RELEASES: &[(&str, bool)] = &[("07af619", true), ("874f28d", false)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Restart,
    Swap,
    RollBack,
    Intruder,
    Idle,
    Compact,
    MoveLeader,
    Grow,
    Promote,
    Shrink,
    ForceNewCluster,
    Damage,
    SaveSnapshot,
    RestoreSnapshot,
    RestoreDatabase,
    RestoreBackup,
}

struct Theme {
    /// The possible initial cluster sizes.
    sizes: &'static [usize],
    /// The probability, in percent, that an initial member runs etcd.
    etcd_percent: u64,
    /// A step that is listed twice is twice as likely.
    steps: &'static [Step],
}

const THEMES: &[Theme] = {
    use Step::*;
    &[
        Theme { sizes: &[1], etcd_percent: 80, steps: &[Swap, Swap, Swap, RollBack, RollBack] },
        Theme {
            sizes: &[1, 1, 3],
            etcd_percent: 50,
            steps: &[Swap, Swap, Restart, Intruder, Intruder, RollBack, RestoreDatabase, Compact],
        },
        Theme {
            sizes: &[2, 3],
            etcd_percent: 50,
            steps: &[Idle, MoveLeader, MoveLeader, Swap, Restart],
        },
        Theme {
            sizes: &[1, 1, 2],
            etcd_percent: 10,
            steps: &[Grow, Grow, Promote, Promote, Shrink, Restart, Restart, ForceNewCluster],
        },
        Theme { sizes: &[1], etcd_percent: 20, steps: &[Damage, Damage, Restart, RestoreSnapshot] },
        Theme {
            sizes: &[1, 3, 3],
            etcd_percent: 10,
            steps: &[Damage, Damage, Restart, RollBack, SaveSnapshot, RestoreSnapshot, Compact],
        },
        Theme {
            sizes: &[1, 1, 3],
            etcd_percent: 0,
            steps: &[RestoreBackup, RestoreBackup, Restart, RestoreSnapshot, ForceNewCluster],
        },
    ]
};

/// The theme of sequences on a large store.
const LARGE: Theme = {
    use Step::*;
    let steps = &[Damage, Damage, Damage, Damage, Restart, RollBack, Compact, Grow, Swap];
    Theme { sizes: &[1, 1, 3], etcd_percent: 0, steps }
};

/// Runs the sequence for `seed`. Returns its steps, or a failure report.
pub(crate) fn run(seed: u64, is_large: bool) -> Verdict<String> {
    let mut report = String::new();
    for _ in 0..PORT_ATTEMPTS {
        let mut world = World::new(seed);
        world.is_large = is_large;
        let theme = if is_large { &LARGE } else { &THEMES[(seed % THEMES.len() as u64) as usize] };
        let outcome = catch_unwind(AssertUnwindSafe(|| play(&mut world, theme)));
        let failure = match outcome {
            Ok(Ok(steps)) => return Ok(format!("{steps:?}")),
            Ok(Err(failure)) => failure,
            Err(panic) => format!("panic: {:?}", panic.downcast_ref::<String>()),
        };
        let logs = world.nodes.iter().flat_map(|node| &node.server).map(Server::log_tail);
        let logs: Vec<String> = logs.collect();
        report = format!("{failure}\n{}\n{}", world.steps.join("\n"), logs.join("\n"));
        if !report.contains("address already in use") {
            break;
        }
    }
    Err(report)
}

fn play(world: &mut World, theme: &Theme) -> Verdict<Vec<Step>> {
    world.backs_up = theme.steps.contains(&Step::RestoreBackup) || world.rng.chance(10);
    std::fs::create_dir(world.dir.join("backup")).expect("the directory can be created");
    bootstrap(world, theme)?;
    if world.is_large {
        large_store::load(world)?;
    }
    workload::grant_lease(world)?;
    let mut played = Vec::new();
    for _ in 0..STEPS {
        workload::write_batch(world)?;
        check::all_serve(world)?;
        let mut step = draw(world, theme);
        // A repetition rarely reaches a new state, so make it less likely.
        if played.last() == Some(&step) {
            step = draw(world, theme);
        }
        played.push(step);
        world.step += 1;
        world.steps.push(format!("{}. {step:?}", world.step));
        step.run(world)?;
        check::all_serve(world)?;
        if step != Step::Idle && world.rng.chance(50) {
            workload::renew_leases(world)?;
        } else if world.rng.chance(50) {
            workload::grant_lease(world)?;
        }
    }
    workload::write_batch(world)?;
    check::all_serve(world)?;
    Ok(played)
}

fn draw(world: &mut World, theme: &Theme) -> Step {
    let theme = if world.rng.chance(STRAY_PERCENT) { world.rng.pick(THEMES) } else { theme };
    let mut steps = theme.steps.to_vec();
    steps.retain(|step| step.applies(world) && !is_skipped(&format!("{step:?}")));
    if steps.is_empty() { Step::Restart } else { *world.rng.pick(&steps) }
}

impl Step {
    fn applies(self, world: &World) -> bool {
        let nodes = &world.nodes;
        let mut voters = nodes.iter().filter(|node| !node.is_learner);
        match self {
            Self::Restart | Self::Intruder | Self::Idle | Self::Compact => true,
            Self::SaveSnapshot | Self::RestoreSnapshot | Self::RestoreDatabase => true,
            Self::Swap => !world.has_v2_keys,
            Self::RollBack => (0..nodes.len()).any(|at| restarts::can_roll_back(world, at)),
            Self::MoveLeader => voters.count() > 1,
            Self::Grow => nodes.len() < members::MEMBERS_MAX,
            Self::Promote => nodes.iter().any(|node| node.is_learner),
            Self::Shrink => nodes.len() > 1,
            Self::ForceNewCluster => voters.any(|node| !node.is_forced),
            Self::Damage => nodes.iter().any(|node| node.program == Program::Quoin),
            Self::RestoreBackup => voters.any(|node| node.has_flag("backup-to")),
        }
    }

    fn run(self, world: &mut World) -> Verdict {
        match self {
            Self::Restart => with_traffic(world, restarts::restart),
            Self::Swap => restarts::swap(world),
            Self::RollBack => restarts::roll_back(world),
            Self::Intruder => with_traffic(world, restarts::start_second_process),
            Self::Idle => {
                std::thread::sleep(IDLE_TIME);
                Ok(())
            }
            Self::Compact => workload::compact(world),
            Self::MoveLeader => with_traffic(world, members::move_leader),
            Self::Grow => members::grow(world),
            Self::Promote => with_traffic(world, members::promote),
            Self::Shrink => members::shrink(world),
            Self::ForceNewCluster => members::force_new_cluster(world),
            Self::Damage => damage::corrupt_file(world),
            Self::SaveSnapshot => backups::save_snapshot(world),
            Self::RestoreSnapshot => backups::restore_snapshot(world),
            Self::RestoreDatabase => backups::restore_database(world),
            Self::RestoreBackup => backups::restore_backup(world),
        }
    }
}

fn bootstrap(world: &mut World, theme: &Theme) -> Verdict {
    let size = *world.rng.pick(theme.sizes);
    if size == 1 && !world.is_large && world.rng.chance(20) {
        let (release, has_users) = *world.rng.pick(RELEASES);
        return open_release(world, release, has_users);
    }
    world.steps.push("0. a new cluster".to_owned());
    for _ in 0..size {
        let is_etcd = world.rng.chance(theme.etcd_percent);
        world.push_node(if is_etcd { Program::Etcd } else { Program::Quoin });
    }
    world.start_all();
    enable_auth(world)
}

fn enable_auth(world: &World) -> Verdict {
    let mut client = Client::anonymous(world.nodes[0].url());
    let (name, password) = ("root".to_owned(), PASSWORD.to_owned());
    let user = AuthUserAddRequest { name: name.clone(), password, ..Default::default() };
    let role = AuthUserGrantRoleRequest { user: name.clone(), role: name };
    wait_for("auth enable", || {
        // An earlier attempt may have succeeded without a response.
        match client.send("Auth/UserAdd", &user) {
            Err(status) if status.code() == Code::InvalidArgument => return client.log_in(),
            Err(status) if !status.message().contains("already exists") => return Err(status),
            Ok(()) | Err(_) => {}
        }
        client.send("Auth/UserGrantRole", &role)?;
        client.send("Auth/AuthEnable", &AuthEnableRequest {})
    })
}

/// Starts a member on a directory that an earlier release wrote, and adds its keys to the history.
fn open_release(world: &mut World, release: &str, has_users: bool) -> Verdict {
    world.steps.push(format!("0. the data directory of release {release}"));
    let archive =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("data/compat/{release}.tar.xz"));
    let (archive, dir) = (text(&archive), text(world.dir.path()));
    files::tar(&["-C", dir, "--exclude=*.tmp", "-xf", archive, "data", "expected.json"]);
    let expected = files::contents(&world.dir.join("expected.json"));
    let expected: serde_json::Value = serde_json::from_slice(&expected).expect("valid JSON");
    world.push_node(Program::Quoin);
    files::rename(&world.dir.join("data"), world.nodes[0].data_dir());
    world.has_v2_keys = has_users;
    world.start(0);
    if !has_users {
        enable_auth(world)?;
    }
    let peer_urls = vec![world.nodes[0].config.peer_url.clone()];
    let (count, keys) = world.retry(0, "member update", |client| -> Result<_, Status> {
        let update = MemberUpdateRequest { id: client.ids()?.0, peer_ur_ls: peer_urls.clone() };
        client.send("Cluster/MemberUpdate", &update)?;
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        Ok((client.call::<RangeResponse>("KV/Range", &all)?.count, client.read_all(false)?))
    })?;
    if expected["contents"]["count"] != count {
        return Err(format!("the directory opens with {count} keys: {expected}"));
    }
    let writes = keys.into_iter().map(|kv| Write {
        key: kv.key,
        value: Some(kv.value),
        revision: Some(kv.mod_revision),
    });
    world.history().writes.extend(writes);
    Ok(())
}
