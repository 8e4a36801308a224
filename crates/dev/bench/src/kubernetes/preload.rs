//! Writes the initial objects and records their revisions.

use super::population::Population;
use crate::channel::ClientTarget;
use crate::{Error, bulk};

/// Writes every object of `population` and returns the total size of the keys and values.
pub(super) fn run(target: &ClientTarget, population: &mut Population<'_>) -> Result<u64, Error> {
    let writes = population.objects().map(|object| population.initial(object));
    let batches = bulk::write(target, writes.map(|it| (it.key, it.value.unwrap_or_default())))?;

    let revisions = batches.iter().flat_map(|it| std::iter::repeat_n(it.revision, it.keys));
    for (object, revision) in population.objects().zip(revisions) {
        population.complete(object, revision);
    }
    Ok(batches.iter().map(|batch| batch.bytes as u64).sum())
}
