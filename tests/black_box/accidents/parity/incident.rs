//! Makes an accident happen, and does what an operator does about it.

use std::process::Command;
use std::time::Duration;

use quoin_tests::hung_disk::HungDisk;
use quoin_tests::install::succeed;
use quoin_tests::links::address;
use quoin_tests::managed::Goal;

use super::accidents::Accident::*;
use super::scenario::Incident;
use super::site::{BACKUP, Site, authority};
use super::trials;

/// Long enough for a member's periodic work to meet what the operator has done.
const LINGER: Duration = Duration::from_secs(3);
/// etcd lists its directories every 30 s, and exits if one is gone. It has not settled before.
const UNTIL_PURGE: Duration = Duration::from_secs(31);

const DELETED: [&str; 3] = ["data/member/wal/*", "data/member/snap/db", "data"];

impl Incident {
    pub(super) fn strike(self, site: &mut Site) -> Goal {
        let Self { victim, variant, .. } = self;
        let next = site.next(victim);
        let host = &site.hosts[victim];
        match self.accident {
            DeletedTemporaryFiles => delete_temporary_files(site, victim),
            DeletedFiles => return delete_files(site, victim, variant),
            MovedDirectory => {
                host.shell("mv data moved || true");
                std::thread::sleep(UNTIL_PURGE);
            }
            ReplacedByCopy => {
                host.shell("cp -a data data.new || true");
                site.swap_in_new_directory(victim);
            }
            RestoredIntoPlace => return restore_into_place(site),
            RestoredOnOneMember => return restore_one(site, victim),
            FullDisk | OnlyRootHasSpace => {
                host.fill();
                site.user.run("store 2");
            }
            HungDisks => hang_disks(site, victim, 1 + variant % site.layout.size),
            SlowDisks => return trials::probe_slow_disks(site),
            LostLogTail => return lose_log_tails(site),
            RestoredFromDatabase => return restore_from_database(site, victim),
            UnlistableParent => host.shell("chown 0:0 . && chmod 711 ."),
            LostVolume if variant < 3 => revert(site, victim, "mkdir -m 700 data"),
            LostVolume => boot_emptied_first(site, victim),
            RevertedToSoleMember => revert(site, 0, "cp -a ../alone data"),
            RevertedBeforeReplacement => {
                copy_volume(site, victim, "earlier")?;
                site.replace(next, victim)?;
                revert(site, victim, "cp -a ../earlier data");
            }
            FormerMembersReturn => return force_next_to_others(site, victim, variant),
            ForcedTwice => {
                force(site, victim)?;
                site.join(next, victim)?;
                return force(site, victim);
            }
            NewConnectionsRejected | InboundRejected | SilentNameServer => {
                self.raise_firewall(site)
            }
            UnknownName => site.publish_names(Some(victim)),
            WrongCertificate | StagedCa => return self.install_wrong_file(site),
            MissedRenewal => return trials::miss_renewal(site),
            SlowLink => return trials::share_slow_link(site, victim),
            ImageSwap => return swap_images(site),
            ImageSwapAfterUnevenRestore => {
                restore_unevenly(site, victim, variant)?;
                return if variant == 2 {
                    swap_images_at_once(site, victim)
                } else {
                    swap_images(site)
                };
            }
            MemberDown => site.power_off(victim),
            RollingRestart => return restart_in_turn(site),
            Replacement => return site.replace(victim, next),
            PowerCut => site.cut_power(|_| ()),
        }
        Ok(())
    }

    /// Undoes the accident, or takes the operator's next step. Returns `None` if there is none.
    pub(super) fn repair(self, site: &mut Site) -> Option<Goal> {
        let victim = self.victim;
        match self.accident {
            DeletedTemporaryFiles | DeletedFiles => site.power_off(victim),
            MovedDirectory => {
                site.power_off(victim);
                site.hosts[victim].shell("rm -rf data; mv moved data || true");
            }
            ReplacedByCopy => return Some(site.restart(victim)),
            FullDisk | OnlyRootHasSpace => site.hosts[victim].shell("rm -f neighbor"),
            HungDisks => site.hung_disks.fill_with(|| None),
            UnlistableParent => site.hosts[victim].hand_over(),
            FormerMembersReturn if self.variant >= 3 => {
                site.power_off(victim);
                site.hung_disks.fill_with(|| None);
                site.user.run("rollback");
                site.everyone().filter(|at| *at != victim).for_each(|at| site.start(at));
                return Some(Ok(()));
            }
            FormerMembersReturn | ForcedTwice => return Some(grow_again(site, victim)),
            NewConnectionsRejected | InboundRejected | SilentNameServer => {
                succeed(Command::new("nft").arg(format!("delete table ip {:?}", self.accident)));
                site.publish_names(None);
            }
            UnknownName => site.publish_names(None),
            WrongCertificate | StagedCa => site.install_certificates(victim),
            MemberDown => {}
            RestoredIntoPlace | RestoredOnOneMember | LostVolume => return None,
            RevertedToSoleMember | RevertedBeforeReplacement => return None,
            SlowDisks | LostLogTail | RestoredFromDatabase | MissedRenewal | SlowLink => {
                return None;
            }
            ImageSwap | ImageSwapAfterUnevenRestore => return None,
            RollingRestart | Replacement | PowerCut => return None,
        }
        site.start(victim);
        Some(Ok(()))
    }

    fn raise_firewall(self, site: &mut Site) {
        let peer_port = format!("ip daddr {} tcp dport 2380", address(self.victim));
        let rule = match self.accident {
            NewConnectionsRejected => format!("{peer_port} tcp flags syn reject with tcp reset"),
            InboundRejected => format!("{peer_port} reject with tcp reset"),
            _ => "udp dport 53 drop".to_owned(),
        };
        let chain = format!("chain input {{ type filter hook input priority 0; {rule}; }}");
        succeed(Command::new("nft").arg(format!("table ip {:?} {{ {chain}; }}", self.accident)));

        if self.accident == SilentNameServer {
            site.power_off(self.victim);
            site.publish_names(Some(self.victim));
        }
    }

    fn install_wrong_file(self, site: &mut Site) -> Goal {
        let host = &site.hosts[self.victim];
        let own = site.authority.as_ref().expect("the layout has TLS");
        let other = authority(&site.cluster.dir().join(format!("{:?}", self.accident)));
        if self.accident == StagedCa {
            host.install(&other.path("ca.pem"), "ca.pem");
            let next = site.next(self.victim);
            return site.restart(next);
        }

        let (certificate, key) = match self.variant % 3 {
            0 => (own.path("expired.pem"), own.path("expired.key")),
            1 => (other.path("peer.pem"), other.path("peer.key")),
            _ => (own.path("peer.pem"), other.path("peer.key")),
        };
        host.install(&certificate, "peer.pem");
        host.install(&key, "peer.key");
        Ok(())
    }
}

/// In half of the variants, the operator notices at once, and tries to save a snapshot.
fn delete_files(site: &Site, at: usize, variant: usize) -> Goal {
    site.hosts[at].shell(&format!("rm -rf {} || true", DELETED[variant % DELETED.len()]));
    let goal = if variant < DELETED.len() { Ok(()) } else { trials::rescue(site, at) };
    std::thread::sleep(UNTIL_PURGE);
    goal
}

fn delete_temporary_files(site: &mut Site, at: usize) {
    // A member may prepare its next segment only once the current one is partly full.
    site.user.run("log 20");
    std::thread::sleep(LINGER);
    site.hosts[at].shell("find . -name '*.tmp' -delete || true");
    site.user.run("log 50");
}

fn lose_log_tails(site: &mut Site) -> Goal {
    site.hosts
        .iter()
        .for_each(|it| it.shell("mkdir ../wal; cp data/member/wal/*.wal ../wal || true"));
    let written = site.wait_for_writes(0);

    site.cut_power(|site| {
        site.hosts.iter().for_each(|it| it.shell("cp ../wal/* data/member/wal || true"));
        site.user.run("rollback");
    });
    written
}

fn restore_from_database(site: &mut Site, at: usize) -> Goal {
    std::thread::sleep(LINGER);
    site.everyone().for_each(|at| site.power_off(at));
    let database = site.hosts[at].data_dir().join("member/snap/db");
    std::fs::copy(database, site.cluster.dir().join("copy.db")).map_err(|it| it.to_string())?;
    site.restore_cluster(|_| "copy.db")
}

fn restore_unevenly(site: &mut Site, odd: usize, variant: usize) -> Goal {
    site.save("earlier.db")?;
    let difference: &[&str] = match variant {
        0 | 1 => &["lease", "grant", "3600"],
        2 | 3 => &["put", "precious", "value"],
        _ => &["role", "add", "r"],
    };
    site.insist(0, difference)?;
    site.save("later.db")?;

    site.restore_cluster(|at| if at == odd { "earlier.db" } else { "later.db" })?;
    site.everyone().try_for_each(|at| site.wait_for_writes(at))
}

/// Stops a member for as long as it takes to copy its data directory to the host's file `name`.
pub(super) fn copy_volume(site: &mut Site, at: usize, name: &str) -> Goal {
    let stopped = site.stop(at);
    site.hosts[at].shell(&format!("cp -a data ../{name}"));
    site.start(at);
    stopped.and(site.wait_for_writes(at))
}

/// Reboots a machine with the data directory that the command line `create` leaves.
fn revert(site: &mut Site, at: usize, create: &str) {
    site.power_off(at);
    site.hosts[at].shell(&format!("rm -rf data; {create} || true"));
    site.hosts[at].hand_over();
    site.start(at);
}

/// Turns the enabled machines off. One boots without its data, and the others do so later.
fn boot_emptied_first(site: &mut Site, at: usize) {
    site.cut_power(|site| {
        revert(site, at, "mkdir -m 700 data");
        std::thread::sleep(LINGER);
    });
}

fn restore_one(site: &mut Site, at: usize) -> Goal {
    let stopped = site.stop(at);
    let restored = site.restore(at, BACKUP, &site.cluster.members[at].initial_cluster);
    site.start(at);
    stopped.and(restored)
}

fn restore_into_place(site: &mut Site) -> Goal {
    site.everyone().try_for_each(|at| site.restore(at, BACKUP, &site.all_entries()))?;
    std::thread::sleep(LINGER);
    let stopped: Vec<Goal> = site.everyone().map(|at| site.stop(at)).collect();

    site.user.run("rollback");
    site.everyone().for_each(|at| site.start(at));
    stopped.into_iter().collect()
}

fn hang_disks(site: &mut Site, first: usize, count: usize) {
    for at in site.everyone().cycle().skip(first).take(count) {
        if site.cluster.is_running(at) {
            site.hung_disks[at] = Some(HungDisk::hang(site.cluster.server(at).pid()));
        }
    }
}

/// Turns all machines off, and starts the survivor as a new cluster. The flag stays in its file.
fn force(site: &mut Site, survivor: usize) -> Goal {
    site.everyone().for_each(|at| site.power_off(at));
    site.user.run("rollback");
    site.cluster.members[survivor].set("force-new-cluster", "true");
    site.start(survivor);
    site.wait_for_writes(survivor)
}

/// Forces a member while the others are off, run, or run on disks that hang.
fn force_next_to_others(site: &mut Site, at: usize, variant: usize) -> Goal {
    let others: Vec<usize> = site.everyone().filter(|other| *other != at).collect();
    match variant % 3 {
        0 => others.iter().for_each(|other| site.power_off(*other)),
        1 => hang_disks(site, site.next(at), others.len()),
        _ => {}
    }

    site.power_off(at);
    site.user.run("rollback");
    site.cluster.members[at].set("force-new-cluster", "true");
    site.start(at);
    let forced = site.wait_for_writes(at);

    // Others that work acknowledge writes until they reach the forced member, in etcd too, and the
    // flag discards those. `histories::sides` checks that they stop before it serves.
    if variant % 3 == 2 {
        site.user.run("rollback");
    }

    site.cluster.members[at].unset("force-new-cluster");
    others.into_iter().for_each(|other| site.start(other));
    forced
}

fn grow_again(site: &mut Site, survivor: usize) -> Goal {
    site.cluster.members[survivor].unset("force-new-cluster");
    let others: Vec<usize> = site.everyone().filter(|at| *at != survivor).collect();
    others.iter().for_each(|at| site.power_off(*at));
    others.into_iter().try_for_each(|at| site.join(at, survivor))
}

fn swap_images(site: &mut Site) -> Goal {
    if site.layout.size == 1 {
        // Frequent snapshots and large entries imitate weeks of small writes.
        site.cluster.members[0].set("snapshot-count", "20");
        site.restart(0)?;
        site.wait_for_writes(0)?;
        site.user.run("log 160");
        site.cluster.members[0].unset("snapshot-count");
    }

    site.deploy_own_programs();
    restart_in_turn(site)
}

/// Stops the members in turn, so that the first misses a write. It starts next to the `odd` one,
/// which has the longer log and so wins the election.
fn swap_images_at_once(site: &mut Site, odd: usize) -> Goal {
    let lagging = site.next(odd);
    let last = site.next(lagging);
    site.stop(lagging)?;
    site.wait_for_writes(odd)?;
    site.power_off(last);
    site.power_off(odd);

    site.deploy_own_programs();
    site.start(lagging);
    site.start(odd);
    site.wait_for_writes(lagging)?;
    site.start(last);
    site.insist(lagging, &["get", "precious"])?
        .contains("value")
        .ok_or("a good member has lost a key".to_owned())
}

/// Restarts the enabled members, each once the previous one accepts writes.
///
/// A member that had to be killed misses the goal, but the others still restart. Otherwise the two
/// implementations would be compared after different events.
fn restart_in_turn(site: &mut Site) -> Goal {
    let mut stopped = Ok(());
    for at in site.everyone() {
        if site.is_enabled[at] {
            stopped = stopped.and(site.restart(at));
            site.wait_for_writes(at)?;
        }
    }
    stopped
}
