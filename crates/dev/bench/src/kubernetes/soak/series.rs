//! Samples the resources of a soak test, and prints them with their verdicts.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::trend::{ResourceTrend, judge};
use crate::compare::BenchCluster;
use crate::figures::{MB, MIB};
use crate::footprint::directory_bytes;
use crate::{Error, process};

/// The samples of a soak test. Displays as two Markdown tables: the time series and the verdicts.
#[derive(Debug)]
pub struct SoakSeries {
    times: Vec<Duration>,
    columns: Vec<(SoakResource, Vec<f64>)>,
}

/// A resource of the member with this index, or the directory of the backups.
#[derive(Debug)]
enum SoakResource {
    Memory(usize),
    Disk(usize),
    Descriptors(usize),
    Threads(usize),
    Backup(PathBuf),
}

impl SoakSeries {
    pub(super) fn new(members: usize, backup: Option<PathBuf>) -> Self {
        use SoakResource::{Backup, Descriptors, Disk, Memory, Threads};
        let of_member = |index| [Memory(index), Disk(index), Descriptors(index), Threads(index)];
        let resources = (0..members).flat_map(of_member).chain(backup.map(Backup));
        Self { times: Vec::new(), columns: resources.map(|it| (it, Vec::new())).collect() }
    }

    /// Returns whether there are enough samples and no resource grows.
    pub fn is_flat(&self) -> bool {
        let mut trends = self.columns.iter().map(|(it, values)| judge(values, it.slack()));
        trends.all(|trend| trend.is_some_and(|trend| !trend.is_growing))
    }

    pub(super) fn sample(&mut self, time: Duration, cluster: &BenchCluster) -> Result<(), Error> {
        for (resource, values) in &mut self.columns {
            values.push(resource.read(cluster)?);
        }
        self.times.push(time);
        Ok(())
    }
}

impl fmt::Display for SoakSeries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("| time, s |")?;
        self.columns.iter().try_for_each(|(resource, _)| write!(f, " {resource} |"))?;
        writeln!(f, "\n|--:|{}", "--:|".repeat(self.columns.len()))?;
        for (row, time) in self.times.iter().enumerate() {
            write!(f, "| {} |", time.as_secs())?;
            self.columns.iter().try_for_each(|(_, values)| write!(f, " {:.0} |", values[row]))?;
            writeln!(f)?;
        }

        f.write_str("\n| resource | middle third | last third | verdict |\n|---|--:|--:|---|\n")?;
        for (resource, values) in &self.columns {
            match judge(values, resource.slack()) {
                Some(ResourceTrend { middle, last, is_growing }) => {
                    let verdict = if is_growing { "growing" } else { "flat" };
                    writeln!(f, "| {resource} | {middle:.0} | {last:.0} | {verdict} |")?;
                }
                None => writeln!(f, "| {resource} | | | too few samples |")?,
            }
        }
        Ok(())
    }
}

impl SoakResource {
    fn read(&self, cluster: &BenchCluster) -> Result<f64, Error> {
        let pids = cluster.pids();
        Ok(match self {
            Self::Memory(index) => process::anonymous_bytes(pids[*index])? as f64 / MIB,
            Self::Disk(index) => directory_bytes(&cluster.data_directory(*index), &[]) as f64 / MB,
            Self::Descriptors(index) => count_entries(pids[*index], "fd")?,
            Self::Threads(index) => count_entries(pids[*index], "task")?,
            Self::Backup(path) => directory_bytes(path, &[]) as f64 / MB,
        })
    }

    /// Returns the increase that counts as noise at any size. For disks, it is one WAL segment.
    fn slack(&self) -> f64 {
        match self {
            Self::Memory(_) | Self::Descriptors(_) => 4.0,
            Self::Disk(_) | Self::Backup(_) => 64.0,
            Self::Threads(_) => 1.0,
        }
    }
}

impl fmt::Display for SoakResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Memory(index) => write!(f, "m{index} anonymous memory, MiB"),
            Self::Disk(index) => write!(f, "m{index} disk, MB"),
            Self::Descriptors(index) => write!(f, "m{index} descriptors"),
            Self::Threads(index) => write!(f, "m{index} threads"),
            Self::Backup(_) => f.write_str("backups, MB"),
        }
    }
}

fn count_entries(pid: u32, directory: &str) -> Result<f64, Error> {
    let path = format!("/proc/{pid}/{directory}");
    Ok(std::fs::read_dir(&path).map_err(|cause| Error::io(path, cause))?.count() as f64)
}
