//! A random operator wipes, restores, forces and copies any members while the others run.
//!
//! `HISTORY_SEQUENCES` sets the number of sequences.

use std::collections::BTreeSet;
use std::time::Duration;

use quoin_tests::programs::repetitions;
use quoin_tests::rng::Rng;

use super::*;

const MEMBERS: usize = 3;
const ACTIONS: usize = 3;
/// How long the members get to elect their leaders. No check depends on it.
const ELECTION_WAIT: Duration = Duration::from_secs(3);

struct ForkSequence {
    rng: Rng,
    cluster: Cluster,
    snapshots: Vec<String>,
    /// The last report of each member that has served since the operator replaced its data.
    served: [Option<NodeHistory>; MEMBERS],
}

#[test]
fn random_wipes_restores_and_forks_mix_and_lose_nothing() {
    let mut rng = Rng::new(Rng::seed_of_run("histories"));
    for _ in 0..repetitions("HISTORY_SEQUENCES", 1, 10) {
        let (cluster, snapshot) = start(MEMBERS, "forks");
        let served = Default::default();
        let mut sequence =
            ForkSequence { rng: rng.fork(), cluster, snapshots: vec![snapshot], served };
        sequence.check();
        for _ in 0..ACTIONS {
            let _copy = sequence.act();
            std::thread::sleep(ELECTION_WAIT);
            sequence.check();
        }
    }
}

impl ForkSequence {
    /// Changes any subset of the members. Returns the process of a copy, if it starts one.
    fn act(&mut self) -> Option<Server> {
        let favorite = self.rng.pick(&self.snapshots).clone();
        let mut copy = None;
        for position in 0..MEMBERS {
            let actions =
                ["run", "restart", "wipe", "wipe", "restore", "restore", "mix", "force", "copy"];
            let action = *self.rng.pick(&actions);
            println!("{action} {position}");
            let member = self.cluster.members[position].clone();
            let has_served = self.served[position].is_some();
            if action != "run" {
                self.cluster.kill(position);
            }

            match action {
                "wipe" => self.cluster.wipe(position),
                "restore" => self.cluster.restore(position, &favorite, &[SAME_IDS]),
                "mix" => {
                    self.cluster.restore(position, self.rng.pick(&self.snapshots), &[SAME_IDS]);
                }
                "force" if has_served => {
                    drop(utl().ok(&["recover", "--yes", &data_dir_flag(&member)]))
                }
                "copy" if has_served => {
                    let twin =
                        Member::single_member(self.cluster.dir(), &format!("c{}", self.rng.any()));
                    member_files::copy(&member.data_dir, &twin.data_dir);
                    copy = Some(twin);
                    continue;
                }
                _ => continue,
            }
            self.served[position] = None;
        }

        // Survivors start last, so that they cannot prevent a second founding.
        for has_served in [false, true] {
            for position in 0..MEMBERS {
                if !self.cluster.is_up(position) && self.served[position].is_some() == has_served {
                    self.cluster.spawn(position);
                }
            }
            std::thread::sleep(ELECTION_WAIT / 2);
        }
        for position in 0..MEMBERS {
            if self.served[position].is_some() {
                self.survivor(position);
            }
        }
        copy.map(|copy| Server::spawn(&copy.launch(&subject_etcd(), self.cluster.dir())))
    }

    fn check(&mut self) {
        let members = self.cluster.members.clone();
        for (position, member) in members.iter().enumerate() {
            let Some(before) = self.served[position].clone() else { continue };
            let Some(now) = self.survivor(position) else { continue };
            assert!(now.history == before.history && now.keys >= before.keys, "{before:?} {now:?}");
            assert!(!has_kept_files(member), "{} was rebuilt", member.name);
        }

        let reads = self.write_and_read();
        for (one, other) in reads.iter().flat_map(|one| reads.iter().map(move |other| (one, other)))
        {
            assert_eq!(one.0.is_shared_with(other.0), one.1 == other.1, "{one:?} {other:?}");
        }

        let nodes: Vec<NodeHistory> =
            members.iter().filter_map(|it| report_at_peer_port(it).ok()).collect();
        let has_conflict =
            nodes.iter().any(|one| nodes.iter().any(|other| one.conflicts_with(other)));
        for (position, member) in members.iter().enumerate() {
            // Only another side is a reason to withdraw.
            if self.served[position].is_some() && !has_conflict && self.cluster.is_up(position) {
                wait::until_ok("the survivor accepts clients", || try_histories(member));
            }
        }

        let status = self.cluster.ctl_all().run(&["status"]);
        assert!(!has_conflict || status.code != 0, "{nodes:?} {status:?}");
        assert!(!status.stdout.contains("CORRUPT"), "{status:?}");
    }

    /// Returns the report of a member that has served, unless a forced member has removed it. No
    /// other history stops a member. The next action starts it again, on the same files.
    fn survivor(&mut self, position: usize) -> Option<NodeHistory> {
        let cluster = &mut self.cluster;
        wait::until_ok("the survivor responds", || {
            if cluster.is_running(position) {
                return report_at_peer_port(&cluster.members[position]).map(Some);
            }
            if cluster.is_up(position) {
                sides::wait_until_superseded(cluster, position);
                cluster.kill(position);
            }
            Ok(None)
        })
    }

    /// Writes a key through each member that serves. Returns the history and the keys of those.
    fn write_and_read(&mut self) -> Vec<(HistoryId, BTreeSet<String>)> {
        let mut serving = Vec::new();
        for (position, member) in self.cluster.members.iter().enumerate() {
            if member.ctl().run(&["--command-timeout=1s", "get", "old"]).code == 0 {
                member.ctl().until_ok(&["put", &format!("k{}", self.rng.any()), "v"]);
                serving.push((position, member));
            }
        }

        let mut reads = Vec::new();
        for (position, member) in serving {
            reads.push((history(member), keys(member).split(' ').map(str::to_owned).collect()));
            if self.served[position].is_none() {
                delete_kept_files(member);
            }
            self.served[position] = try_histories(member).expect("the member serves").local;
            let snapshot = self.cluster.dir().join(format!("{}.db", self.snapshots.len()));
            let snapshot = snapshot.display().to_string();
            member.ctl().ok(&["snapshot", "save", &snapshot]);
            self.snapshots.push(snapshot);
        }
        reads
    }
}

/// Deletes what a rebuild has left before the member first served, as when an emptied member joins
/// restored ones. Any later rebuild then shows.
fn delete_kept_files(member: &Member) {
    for entry in fs::read_dir(member.data_dir.join("member")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|it| it.to_string_lossy().starts_with("kept-")) {
            fs::remove_dir_all(path).unwrap();
        }
    }
}
