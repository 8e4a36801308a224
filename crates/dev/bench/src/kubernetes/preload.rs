//! Writes the initial objects and records their revisions.

use std::net::SocketAddr;

use super::objects::ObjectCatalog;
use super::population::{ObjectCounts, Population};
use crate::access::ClientSecurity;
use crate::channel::ClientTarget;
use crate::{Error, bulk};

const PODS_PER_NODE: u32 = 20;

/// Options for writing pods to a running server.
#[derive(Clone, Debug)]
pub struct FillOptions {
    /// The member that takes the writes.
    pub endpoint: SocketAddr,
    /// The TLS settings.
    pub access: ClientSecurity,
    /// Precedes each key. With a prefix, an API server does not see the objects.
    pub prefix: String,
    /// Number of pods. Their nodes get a lease each.
    pub pods: u32,
    /// Number of distinct pod templates.
    pub applications: usize,
    /// Seed for the objects.
    pub seed: u64,
}

/// Writes pods to a running server, and returns the total size of the keys and values.
pub fn fill(options: &FillOptions) -> Result<u64, Error> {
    let catalog = ObjectCatalog::new(options.applications, options.seed)?;
    let nodes = options.pods.div_ceil(PODS_PER_NODE);
    let counts = ObjectCounts { pods: options.pods, nodes, events: 0 };
    let population = Population::new(&catalog, counts, options.seed);

    let target = ClientTarget { endpoints: vec![options.endpoint], access: options.access.clone() };
    let writes = population.objects().map(|object| population.initial(object));
    let prefix = options.prefix.as_bytes();
    let pairs = writes.map(|it| ([prefix, &it.key].concat(), it.value.unwrap_or_default()));
    let batches = bulk::write(&target, pairs)?;
    Ok(batches.iter().map(|batch| batch.bytes as u64).sum())
}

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
