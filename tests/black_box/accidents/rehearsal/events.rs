//! Makes each event happen, and repairs it as an operator would.

use std::time::Duration;

use quoin_tests::busy_cpu::BusyCpu;
use quoin_tests::hung_disk::HungDisk;
use quoin_tests::managed::Goal;
use quoin_tests::programs::is_upstream;
use rustix::process::Signal;

use super::run::Run;
use super::schedule::{Event, MEMBERS, Step};
use super::stage::{RESTART_DELAY, Size};

/// The time that an operator's script takes from one host to the next.
const NEXT_HOST: Duration = Duration::from_secs(2);
/// A fault outlasts the sessions, and Patroni's patience.
const FAULT: Duration = Duration::from_secs(40);
const CUT: Duration = Duration::from_secs(60);
const SLOW_SYNC: Duration = Duration::from_millis(300);
/// A disk stalls a few times before it hangs.
const STALLS: usize = 2;
const STALL: Duration = Duration::from_secs(2);

const IMPORT_MB: usize = 500;
/// This is more than the two WAL segments that etcd allocates in advance.
const PADDING_MB: usize = 150;

impl Run {
    pub(super) fn perform(&mut self, step: Step) -> Goal {
        let Some(lasting) = step.during else { return self.alone(step.event, step.member) };
        let other = self.stage.next(step.member);
        self.during(lasting, other, |run| {
            run.endure(Duration::from_secs(1));
            run.alone(step.event, step.member)
        })
    }

    fn alone(&mut self, event: Event, member: usize) -> Goal {
        match event {
            Event::Migration | Event::Upgrade => {
                self.stage.deploy_own_programs();
                self.restart_in_turn(member)
            }
            Event::RollingRestart => self.restart_in_turn(member),
            Event::Replacement => {
                let through = self.stage.next(member);
                self.stage.stop(member)?;
                self.stage.replace(member, through)
            }
            Event::CertificateRenewal => {
                self.stage.renew_certificates();
                (0..MEMBERS).try_for_each(|at| self.stage.expect_current_certificate(at))?;
                self.stage.wait_until_healthy(member)
            }
            Event::SnapshotSave | Event::Import => self.during(event, member, |_| Ok(())),
            Event::Deletion => self.delete_import(),
            Event::KilledLeader => self.crash(&[member]),
            Event::RestartOfAll => self.crash(&Vec::from_iter(0..MEMBERS)),
            Event::CutOff => self.during(event, member, |run| {
                run.endure(CUT);
                run.stage.expect_unhealthy(member)
            }),
            Event::FullDisk => self.fill_disk(member),
            Event::BrokenLink
            | Event::PacketLoss
            | Event::LargePacketsLost
            | Event::Frozen
            | Event::SlowDisk
            | Event::HungDisk
            | Event::BusyCpu => {
                self.during(event, member, |run| {
                    run.endure(FAULT);
                    Ok(())
                })?;
                self.stage.wait_until_healthy(member)
            }
        }
    }

    /// Runs `meanwhile` during an event that lasts.
    fn during(
        &mut self,
        event: Event,
        member: usize,
        meanwhile: impl FnOnce(&mut Self) -> Goal,
    ) -> Goal {
        let pid = self.stage.cluster.server(member).pid();
        let goal = match event {
            Event::SnapshotSave => {
                let file = self.stage.snapshot_file();
                self.applications.start_job("snapshot", &format!("{member} {}", file.display()));
                meanwhile(self)
            }
            Event::Import => {
                self.applications.start_job("import", &IMPORT_MB.to_string());
                meanwhile(self)
            }
            Event::CutOff | Event::PacketLoss | Event::LargePacketsLost => {
                let _firewall = self.stage.drop_peer_packets(member, lost_packets(event));
                meanwhile(self)
            }
            Event::BrokenLink => {
                let _firewall = self.stage.break_link(member, self.stage.next(member));
                meanwhile(self)
            }
            Event::Frozen => {
                self.stage.cluster.server(member).signal(Signal::STOP);
                let goal = meanwhile(self);
                self.stage.cluster.server(member).signal(Signal::CONT);
                goal
            }
            Event::SlowDisk => {
                let _disk = HungDisk::under(pid, SLOW_SYNC);
                meanwhile(self)
            }
            Event::HungDisk => {
                for _ in 0..STALLS {
                    let stall = HungDisk::hang(pid);
                    self.endure(STALL);
                    drop(stall);
                    self.endure(STALL);
                }
                let _disk = HungDisk::hang(pid);
                meanwhile(self)
            }
            Event::BusyCpu => {
                let _neighbors = BusyCpu::around(pid);
                meanwhile(self)
            }
            _ => unreachable!("{event:?} does not last"),
        };
        goal.and(self.wait_for_jobs())
    }

    fn wait_for_jobs(&mut self) -> Goal {
        let limit = Size::selected().patience();
        let is_done = self.supervise_until(limit, |run| !run.applications.has_jobs());
        if is_done { Ok(()) } else { Err(format!("a job takes longer than {limit:?}")) }
    }

    fn restart_in_turn(&mut self, first: usize) -> Goal {
        for member in (0..MEMBERS).cycle().skip(first).take(MEMBERS) {
            self.stage.restart(member)?;
            self.stage.wait_until_healthy(member)?;
            self.endure(NEXT_HOST);
        }
        Ok(())
    }

    fn crash(&mut self, members: &[usize]) -> Goal {
        members.iter().for_each(|at| self.stage.power_off(*at));
        self.endure(RESTART_DELAY);
        members.iter().for_each(|at| self.stage.start(*at));
        self.stage.wait_until_healthy(members[0])
    }

    /// Another program takes all free space, and then all that the member frees.
    fn fill_disk(&mut self, member: usize) -> Goal {
        self.stage.hosts[member].fill();
        self.applications.start_job("pad", &PADDING_MB.to_string());
        self.supervise_until(FAULT, |run| {
            run.stage.hosts[member].fill();
            false
        });

        let had_effect = self.stage.expect_unhealthy(member);
        self.stage.hosts[member].shell("rm neighbor");
        self.wait_for_jobs()?;
        self.stage.wait_until_healthy(member).and(had_effect)
    }

    /// Only etcd needs a defragmentation to return the space.
    fn delete_import(&mut self) -> Goal {
        self.applications.start_job("delete", "");
        self.wait_for_jobs()?;

        if is_upstream(&self.stage.programs.etcd) {
            for member in 0..MEMBERS {
                self.stage.ctl(member, &["defrag", "--command-timeout=100s"])?;
                self.stage.wait_until_healthy(member)?;
                self.endure(NEXT_HOST);
            }
        }
        Ok(())
    }
}

/// Returns the nftables expression for the peer packets that `event` drops.
fn lost_packets(event: Event) -> &'static str {
    match event {
        Event::PacketLoss => "numgen random mod 100 < 30",
        Event::LargePacketsLost => "meta length > 1400",
        _ => "",
    }
}
