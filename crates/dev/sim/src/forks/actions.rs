//! The operator of a run of forks, and the start of a blank node.

use std::path::Path;

use quoin_datadir::choice::{discard_history, permit_founding};
use quoin_datadir::{Bootstrap, Marker, OtherMembers, Rebuild, set_aside_if_removed};
use quoin_node::founding::{BlankNode, BlankStep, ExistingCluster, PeerAnswer};
use quoin_raft::{NodeId, Term};
use quoin_store::Member;
use quoin_vfs::FileSystem as _;
use quoin_wal::WalMetadata;

use super::host::ForkHost;
use super::network::ForkSnapshot;
use super::{CLUSTER, ForkBug, ForkWorld, MEMBERS};
use crate::check::{CheckResult, ensure};
use crate::operator::files::DirectoryImage;
use crate::operator::histories::snapshot_of;
use crate::operator::{member, unexpected, write_restored};
use crate::simulation::{DATA_ROOT, data_dir};

/// The host that no member lists.
const SPARE: usize = MEMBERS;

impl ForkWorld {
    pub(super) fn found(&mut self) -> CheckResult {
        for host in &mut self.hosts[..MEMBERS] {
            permit_founding(&host.disk, &data_dir()).map_err(unexpected)?;
            host.is_waiting = true;
        }
        self.settle()?;
        self.has_founded = true;
        ensure(self.is_whole(), || "no cluster is founded".to_owned())
    }

    /// Performs a random action, after saving a snapshot of each cluster.
    pub(super) fn act(&mut self) -> CheckResult {
        for host in self.leaders() {
            self.snapshots.push(snapshot_of(&self.view(host))?);
        }
        self.hosts[SPARE] = ForkHost::default();

        let mut named = self.running();
        named.retain(|host| self.view(*host).history_id().name.is_some());
        let host = named.get(self.rng.below(named.len().max(1))).copied();
        match (self.rng.between(0, 99), host) {
            (0..15, Some(host)) => self.copy(host, host, OtherMembers::Removed),
            (15..20, Some(host)) => self.copy(host, SPARE, OtherMembers::Removed),
            (20..25, Some(host)) => self.copy(host, SPARE, OtherMembers::Kept),
            (25..35, Some(host)) => self.keep(host),
            (35..55, Some(host)) if self.is_whole() => self.pass_through_etcd(host),
            _ => self.replace_data(),
        }
    }

    /// Wipes and restores any members, and starts all in a random order.
    fn replace_data(&mut self) -> CheckResult {
        let favorite = self.rng.below(self.snapshots.len());
        let usual = self.rng.between(0, 9);
        let mut stopped = Vec::new();
        for host in 0..MEMBERS {
            let kind = if self.rng.chance(500) { usual } else { self.rng.between(0, 9) };
            let other = self.rng.below(self.snapshots.len());
            match kind {
                0 if self.hosts[host].process.is_some() => continue,
                0..3 => self.script.push(format!("stop {host}")),
                3..5 => self.wipe(host)?,
                5..8 => self.restore(host, favorite, &founders())?,
                8 => self.restore(host, other, &founders())?,
                _ => self.restore(host, favorite, &[member(1)])?,
            }
            self.hosts[host].process = None;
            self.hosts[host].is_waiting = false;
            stopped.insert(self.rng.below(stopped.len() + 1), host);
        }

        for host in stopped {
            self.script.push(format!("start {host}"));
            self.restart(host)?;
            let ticks = *self.rng.pick(&[0, 1, 10, 30]);
            (0..ticks).try_for_each(|_| self.tick())?;
        }
        Ok(())
    }

    fn wipe(&mut self, host: usize) -> CheckResult {
        self.script.push(format!("wipe {host}"));
        self.hosts[host] = ForkHost::default();
        if self.has_bug(ForkBug::PermissionIsConfigured) {
            permit_founding(&self.hosts[host].disk, &data_dir()).map_err(unexpected)?;
        }
        Ok(())
    }

    fn restore(&mut self, host: usize, snapshot: usize, members: &[Member]) -> CheckResult {
        self.script.push(format!("restore {host} from {snapshot} as one of {}", members.len()));
        let own = metadata(host.min(members.len() - 1));
        let disk = write_restored(&self.snapshots[snapshot], own, members)?.mount();
        self.hosts[host] = ForkHost { disk, ..ForkHost::default() };
        Ok(())
    }

    /// Starts `to` on the files of `from`, while all other members run.
    fn copy(&mut self, from: usize, to: usize, others: OtherMembers) -> CheckResult {
        // The copy of a sole member is a twin that no peer could tell from the original.
        if others == OtherMembers::Kept && self.view(from).conf().voters.len() == 1 {
            return Ok(());
        }
        self.script.push(format!("start {to} on the files of {from}, others {others:?}"));
        let disk = DirectoryImage::read(&self.hosts[from].disk, DATA_ROOT).mount();
        Marker::Forced.clear(&disk, &data_dir()).map_err(unexpected)?;
        self.hosts[to] =
            ForkHost { disk, keys: self.hosts[from].keys.clone(), ..ForkHost::default() };
        self.start(to, &joining(metadata(from)), others)?;
        self.isolate_if_twin(to, from);
        Ok(())
    }

    /// Runs `etcdutl cluster keep` on `kept`, for all other histories.
    fn keep(&mut self, kept: usize) -> CheckResult {
        self.script.push(format!("keep {kept}"));
        for host in self.running() {
            if self.view(host).history_id().conflicts_with(self.view(kept).history_id()) {
                let disk = self.hosts[host].disk.clone();
                self.hosts[host] = ForkHost { disk, is_waiting: true, ..ForkHost::default() };
                let disk = &self.hosts[host].disk;
                discard_history(disk, &data_dir()).map_err(unexpected)?;
                set_aside_if_removed(disk, &data_dir(), false).map_err(unexpected)?;
            }
        }
        Ok(())
    }

    /// Lets `host` miss writes, and then catch up from an etcd leader.
    fn pass_through_etcd(&mut self, host: usize) -> CheckResult {
        self.script.push(format!("etcd sends {host} a snapshot"));
        self.hosts[host].process = None;
        self.settle()?;
        (0..4).try_for_each(|_| self.write())?;

        // etcd 3.4 keeps the v2 store, so the member lacks only its history.
        self.snapshot_form = *self.rng.pick(&[ForkSnapshot::Etcd34, ForkSnapshot::Etcd37]);
        self.restart(host)?;
        self.settle()?;
        self.snapshot_form = ForkSnapshot::Quoin;
        self.check_no_key_is_lost()?;
        self.survey()
    }

    fn restart(&mut self, host: usize) -> CheckResult {
        if quoin_wal::Wal::exists(&self.hosts[host].disk, &data_dir().wal()).map_err(unexpected)? {
            return self.start(host, &joining(metadata(host)), OtherMembers::Kept);
        }
        self.hosts[host].is_waiting = true;
        Ok(())
    }

    /// Takes the next step of a node without data, as `server::boot` does.
    pub(super) fn start_blank(&mut self, host: usize) -> CheckResult {
        let own = metadata(host);
        let others = (0..MEMBERS).filter(|other| *other != host);
        let answers: Vec<PeerAnswer> = others.map(|other| self.answer(other)).collect();
        let step = if self.has_found_once || self.has(host, Marker::Discarded) {
            let permitted = self.has(host, Marker::Founding).then_some(own);
            BlankNode { peer_urls: member(own.node.0).peer_urls, permitted }.step(&answers)
        } else {
            let mut clusters = answers.iter().filter_map(PeerAnswer::cluster);
            let is_refused = clusters.any(|cluster| cluster.founding_obstacle(own).is_some());
            if is_refused { BlankStep::Wait("the process exits") } else { BlankStep::Found }
        };

        match step {
            BlankStep::Found => {
                ensure(!self.has_found_once || !self.has_founded, || {
                    "a second cluster is founded".to_owned()
                })?;
                self.start(
                    host,
                    &Bootstrap { metadata: own, members: founders() },
                    OtherMembers::Kept,
                )
            }
            BlankStep::Join(metadata) => self.start(host, &joining(metadata), OtherMembers::Kept),
            BlankStep::Rebuild(_) if self.has_quorum_without(host) => self.rebuild(host),
            BlankStep::Rebuild(_) | BlankStep::Wait(_) => Ok(()),
        }
    }

    pub(super) fn rebuild(&mut self, host: usize) -> CheckResult {
        self.counts.rebuilt += 1;
        self.hosts[host].process = None;
        let rebuild = Rebuild { metadata: metadata(host), term: Term::ZERO, contacts: Vec::new() };
        let disk = &self.hosts[host].disk;
        disk.create_dir_all(&Path::new(DATA_ROOT).join("member")).map_err(unexpected)?;
        rebuild.start(disk, &data_dir()).map_err(unexpected)?;
        self.start(host, &joining(rebuild.metadata), OtherMembers::Kept)
    }

    fn answer(&self, host: usize) -> PeerAnswer {
        if let Some(process) = &self.hosts[host].process {
            let members = process.node.store().membership().members().cloned().collect();
            let history = process.node.history_claim().applied;
            return PeerAnswer::Member(ExistingCluster { id: CLUSTER, history, members });
        }
        let is_founder = self.hosts[host].is_waiting && self.has(host, Marker::Founding);
        if is_founder { PeerAnswer::Founder } else { PeerAnswer::Unavailable }
    }

    fn has(&self, host: usize, marker: Marker) -> bool {
        marker.is_set(&self.hosts[host].disk, &data_dir()).expect("the disks do not fail")
    }

    fn has_quorum_without(&self, host: usize) -> bool {
        (0..MEMBERS).filter(|other| *other != host).all(|other| self.is_in_full_cluster(other))
    }

    /// Returns whether all members run as one cluster.
    fn is_whole(&self) -> bool {
        (0..MEMBERS).all(|host| self.is_in_full_cluster(host))
    }

    fn is_in_full_cluster(&self, host: usize) -> bool {
        let raft = self.hosts[host].process.as_ref().map(|process| process.node.raft());
        raft.is_some_and(|raft| !raft.leader().is_none() && raft.conf().voters.len() == MEMBERS)
    }
}

fn founders() -> Vec<Member> {
    (1..=MEMBERS as u64).map(member).collect()
}

fn metadata(host: usize) -> WalMetadata {
    WalMetadata { node: NodeId(host as u64 + 1), cluster: CLUSTER }
}

fn joining(metadata: WalMetadata) -> Bootstrap {
    Bootstrap { metadata, members: Vec::new() }
}
