//! Faults that last until they are cleared.

use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, Signal, getrlimit, prlimit};

use super::{ClusterLayout, Deployment};
use crate::hung_disk::HungDisk;
use crate::links;

/// A crashing member is up for this long, and then down for as long.
const CRASH_PERIOD: Duration = Duration::from_secs(2);

/// A fault of one machine, or of the witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeploymentFault {
    /// The process is killed.
    Killed,
    /// The process is killed soon after each start.
    Crashing,
    /// The process is stopped, with its connections open.
    Frozen,
    /// No packet passes between the machine and the others. It still reaches the witness.
    Split,
    /// The machine's packets are dropped.
    Mute,
    /// The packets to the machine are dropped.
    Deaf,
    /// No packet passes between the next two machines. Both still reach this one.
    Bridge,
    /// A third of the packets to the machine are dropped.
    Lossy,
    /// No packet passes from the machine to the witness, or between it and the others.
    Isolated,
    /// The machine's packets to the next one are dropped.
    OneLinkCut,
    /// Connections to the machine break after a request was delivered.
    Resets,
    /// The machine's responses take this long.
    Delayed(Duration),
    /// Each sync takes 100 ms.
    SlowDisk,
    /// No sync completes.
    HungDisk,
    /// The disk of the first machine has no free byte.
    FullDisk,
    /// Each request to the witness takes this long.
    SlowWitness(Duration),
    /// The witness can be read, but not written.
    UnwritableWitness,
    /// The machine does not reach the witness.
    WitnessCut,
}

/// A fault that has not been cleared.
#[derive(Debug)]
pub struct ActiveFault {
    /// The kind.
    pub fault: DeploymentFault,
    /// The affected machine.
    pub victim: usize,
    since: Instant,
    disk: Option<HungDisk>,
}

impl DeploymentFault {
    /// Returns the faults that seeds draw from in `layout`. A change here changes every seed.
    pub fn all(layout: &ClusterLayout) -> Vec<Self> {
        let mut all = vec![Self::Killed, Self::Crashing, Self::Frozen, Self::Split, Self::Mute];
        all.extend([Self::OneLinkCut, Self::SlowDisk, Self::HungDisk, Self::HungDisk]);
        if layout.has_relays {
            all.extend([Self::Resets, Self::Resets]);
            all.extend([200, 1200].map(Duration::from_millis).map(Self::Delayed));
        }
        if layout.has_small_disk {
            all.extend([Self::FullDisk; 3]);
        }
        if layout.has_witness {
            all.extend([Self::UnwritableWitness, Self::UnwritableWitness, Self::WitnessCut]);
            all.extend([100, 600, 2000].map(Duration::from_millis).map(Self::SlowWitness));
        }
        all
    }

    /// Returns the directed links that the fault cuts. The witness follows the `machines`.
    fn cuts(self, victim: usize, machines: usize) -> Vec<(usize, usize)> {
        let [next, last] = [1, 2].map(|step| (victim + step) % machines);
        let mut cuts = match self {
            Self::Split => (0..machines).flat_map(|it| [(victim, it), (it, victim)]).collect(),
            Self::Mute => (0..=machines).map(|it| (victim, it)).collect(),
            Self::Deaf => (0..machines).map(|it| (it, victim)).collect(),
            Self::Bridge => vec![(next, last), (last, next)],
            Self::Isolated => {
                [Self::Split, Self::WitnessCut].map(|it| it.cuts(victim, machines)).concat()
            }
            Self::OneLinkCut => vec![(victim, next)],
            Self::WitnessCut => vec![(victim, machines)],
            _ => Vec::new(),
        };
        cuts.retain(|(from, to)| from != to);
        cuts
    }
}

impl Deployment {
    /// Starts a fault.
    pub fn inject(&mut self, fault: DeploymentFault, victim: usize) -> ActiveFault {
        let disk = match fault {
            DeploymentFault::HungDisk => Some(HungDisk::hang(self.server(victim).pid())),
            DeploymentFault::SlowDisk => {
                Some(HungDisk::under(self.server(victim).pid(), Duration::from_millis(100)))
            }
            _ => None,
        };
        self.switch(fault, victim, true);
        ActiveFault { fault, victim, since: Instant::now(), disk }
    }

    /// Lets `duration` pass under a fault.
    pub fn endure(&mut self, active: &ActiveFault, duration: Duration) {
        let started_at = Instant::now();
        while started_at.elapsed() < duration {
            let periods = active.since.elapsed().as_millis() / CRASH_PERIOD.as_millis();
            if active.fault == DeploymentFault::Crashing {
                self.switch(active.fault, active.victim, periods.is_multiple_of(2));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Stops a fault. A killed process stays down.
    pub fn clear(&mut self, active: ActiveFault) {
        drop(active.disk);
        if !matches!(active.fault, DeploymentFault::Killed | DeploymentFault::Crashing) {
            self.switch(active.fault, active.victim, false);
        }
    }

    fn switch(&mut self, fault: DeploymentFault, victim: usize, is_on: bool) {
        use DeploymentFault as Fault;

        let witness = self.witness();
        let delay = |delay| if is_on { delay } else { Duration::ZERO };
        match fault {
            Fault::Killed | Fault::Crashing if is_on => self.kill(victim),
            Fault::Killed | Fault::Crashing => self.spawn(victim),
            Fault::Frozen if self.is_running(victim) => {
                self.server(victim).signal(if is_on { Signal::STOP } else { Signal::CONT });
            }
            Fault::Frozen | Fault::SlowDisk | Fault::HungDisk => {}
            Fault::Lossy if is_on => links::lose_packets(victim, 33),
            Fault::Lossy => links::lose_no_packets(),
            Fault::Split
            | Fault::Mute
            | Fault::Deaf
            | Fault::Bridge
            | Fault::Isolated
            | Fault::OneLinkCut
            | Fault::WitnessCut => {
                let change = if is_on { links::cut } else { links::heal };
                fault.cuts(victim, witness).into_iter().for_each(|(from, to)| change(from, to));
            }
            Fault::Resets => self.relay(victim).reset_every(if is_on { 17 } else { 0 }),
            Fault::Delayed(time) => self.relay(victim).set_delay(delay(time)),
            Fault::SlowWitness(time) => self.relay(witness).set_delay(delay(time)),
            Fault::FullDisk => {
                let disk = self.small_disk.as_ref().expect("the layout has a small disk");
                if is_on { disk.fill() } else { disk.free_all() }
            }
            Fault::UnwritableWitness => {
                let usual = getrlimit(Resource::Fsize);
                let limit = if is_on { Rlimit { current: Some(0), ..usual } } else { usual };
                prlimit(Some(self.server(witness).pid()), Resource::Fsize, limit)
                    .expect("the witness runs");
            }
        }
    }
}
