//! Simulates misdirected disk writes. A member that starts from such a disk must either detect the
//! corruption or have lost nothing.
//!
//! The check uses a copy of the disk and its own random numbers, so it does not affect the run. See
//! `storage` for what a member does after detecting corruption.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quoin_node::NodeOptions;
use quoin_node::recover::recover;
use quoin_vfs::{CrashMode, FileSystem, MemFs, OpenMode};

use super::storage::SECTOR_BYTES;
use super::{Simulation, data_dir};
use crate::check::CheckResult;
use crate::coverage::Mark;
use crate::member::Requests;
use crate::operator::files::{read_file, used_bytes};
use crate::rng::Rng;
use crate::store_files;

impl Simulation {
    /// Sometimes repeats a member's recovery on a copy of its disk that has a misdirected write.
    pub(super) fn try_misdirected_write(
        &mut self,
        member: usize,
        options: NodeOptions,
        wal_options: &quoin_wal::WalOptions,
    ) -> CheckResult {
        let mut rng = Rng::new(self.seed ^ self.now);
        if !rng.chance(self.plan.faults.corrupt_disk) || self.plan.only_consequences {
            return Ok(());
        }

        let copy = self.members[member].disk.crash(CrashMode::KeepAll);
        let Some(location) = misdirect(&copy, &mut rng) else { return Ok(()) };
        let disk: Arc<dyn FileSystem> = Arc::new(copy);
        let bootstrap = self.bootstrap(member);

        let found = |simulation: &mut Self| {
            simulation.coverage.hit(Mark::MisdirectedFound);
            Ok(())
        };
        let node = match recover::<Requests>(&disk, &data_dir(), wal_options, options, &bootstrap) {
            Ok(recovered) => recovered.node,
            Err(error) if error.is_corruption() => return found(self),
            Err(error) => {
                return Err(format!("{location} is not reported as corruption: {error}").into());
            }
        };

        // Recovery does not read values, but the scrub that follows it does.
        if store_files::scrub(disk.as_ref()).is_some() {
            return found(self);
        }

        self.coverage.hit(Mark::MisdirectedHarmless);
        let has_log = self.members[member].shadow.recovered(node.raft(), 0);
        let has_all = has_log.and_then(|()| self.check_content(&node.store().view()));
        has_all.map_err(|violation| format!("{location} is not detected: {violation}").into())
    }
}

/// Overwrites a random sector of the member's files with another. Returns a description of the
/// location.
fn misdirect(disk: &MemFs, rng: &mut Rng) -> Option<String> {
    let in_dir = |dir: PathBuf| {
        disk.list(&dir).unwrap_or_default().into_iter().map(move |name| dir.join(name))
    };
    let paths = [data_dir().wal(), data_dir().store()].into_iter().flat_map(in_dir);
    let files: Vec<_> = paths.filter_map(|path| Some((used_content(disk, &path)?, path))).collect();
    if files.is_empty() {
        return None;
    }
    let (source, _) = rng.pick(&files);
    let sector = source.chunks(SECTOR_BYTES).nth(rng.below(source.len()) / SECTOR_BYTES)?;
    let (target, path) = rng.pick(&files);
    let offset = rng.below(target.len()) / SECTOR_BYTES * SECTOR_BYTES;
    let file = disk.open(path, OpenMode::ReadWrite).ok()?;
    // The write bypasses the file system, so the file's length must not change.
    let bytes_to_end = usize::try_from(file.len().ok()?).ok()? - offset;
    file.write_at(&sector[..sector.len().min(bytes_to_end)], offset as u64).ok()?;
    Some(format!("a misdirected write at {offset} of {}", path.display()))
}

/// Returns a file's contents without trailing zeros, or `None` if nothing remains.
fn used_content(disk: &MemFs, path: &Path) -> Option<Bytes> {
    let content = read_file(disk, path).ok()?;
    Some(content.slice(..used_bytes(&content))).filter(|used| !used.is_empty())
}
