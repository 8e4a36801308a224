//! The operator's care for the files that rebuilds keep, which no member deletes.

use quoin_datadir::budget::Pressure;
use quoin_datadir::kept_directories;
use quoin_vfs::FileSystem as _;

use super::{Simulation, data_dir};

impl Simulation {
    /// Deletes the kept files that a running member reports, as `diagnose` advises, once its space
    /// is scarce. The documented disk size does not allow for them.
    pub(super) fn delete_kept_files(&mut self, member: usize) {
        let machine = &self.members[member];
        let (Some(space), Some(process)) = (self.plan.space, &machine.process) else { return };
        let gauge = process.budget.gauge();
        if gauge.kept_bytes() == 0 {
            return;
        }
        let disk = &machine.disk;
        if gauge.pressure() == Pressure::Ample && disk.used_bytes() <= space.documented_bytes() / 2
        {
            return;
        }

        // The machine may crash meanwhile. The operator then continues after the restart.
        for dir in kept_directories(disk, &data_dir()) {
            for name in disk.list(&dir).unwrap_or_default() {
                disk.remove(&dir.join(name)).ok();
            }
            disk.remove(&dir).ok();
        }
    }
}
