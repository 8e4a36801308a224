//! Writes generated pods to files, as input for compression experiments.

use std::path::Path;

use super::objects::ObjectCatalog;
use super::population::{ObjectCounts, Population};
use crate::Error;

/// Simulated time between two writes.
const WRITE_INTERVAL_US: u64 = 100_000;

/// Options for the sample pods.
#[derive(Clone, Copy, Debug)]
pub struct SampleOptions {
    /// Number of distinct pod templates.
    pub applications: usize,
    /// Number of pods. Their first revisions come first, followed by updates and replacements.
    pub pods: u32,
    /// Number of values to write.
    pub count: usize,
    /// Seed for the objects and the order of writes.
    pub seed: u64,
}

/// Writes one file per value to `directory`. A name is the position in write order and the key.
pub fn write_samples(options: &SampleOptions, directory: &Path) -> Result<(), Error> {
    let failed = |cause| Error::io(directory.display().to_string(), cause);
    std::fs::create_dir_all(directory).map_err(failed)?;

    let catalog = ObjectCatalog::new(options.applications, options.seed)?;
    let counts = ObjectCounts { pods: options.pods, nodes: options.pods / 10, events: 0 };
    let mut population = Population::new(&catalog, counts, options.seed);
    let mut preloaded = population.objects().skip(counts.nodes as usize);

    let mut written = 0;
    // Deletes produce no file, and fewer than half of all writes are deletes.
    for step in 0..2 * options.count as u64 {
        let initial = preloaded.next().map(|object| population.initial(object));
        let write = initial.or_else(|| population.next_pod_write(step * WRITE_INTERVAL_US));
        let Some(write) = write else { continue };
        population.complete(write.object, write.value.is_some().into());

        let Some(value) = write.value else { continue };
        let key = String::from_utf8_lossy(&write.key).replace('/', "_");
        std::fs::write(directory.join(format!("{written:07}{key}")), value).map_err(failed)?;
        written += 1;
        if written == options.count {
            break;
        }
    }
    Ok(())
}
