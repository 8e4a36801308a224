//! Tracks the objects of the simulated cluster and chooses the next write.
//!
//! Values are derived from a few bytes of state per pod and node. Events need no state. Of the pod
//! writes, 90% are status updates, 5% are deletes and 5% create a replacement under a new name.
//!
//! Invariant: an object has at most one write in flight, so a compare fails only after an error.

use std::collections::VecDeque;

use fastrand::Rng;

use super::objects::{ObjectCatalog, ObjectIdentity, ObjectTemplate, POD_NAMES, PodStage};

/// The simulated time at the start of a run. Preloaded objects were created before it.
const START_S: u32 = 30 * 24 * 3600;
/// Maximum number of pods to try before concluding that all are busy.
const MAX_PROBES: usize = 64;

/// The number of objects of each kind.
#[derive(Clone, Copy, Debug)]
pub struct ObjectCounts {
    /// Pods, of about 10 kB each.
    pub pods: u32,
    /// Nodes, each represented by its lease.
    pub nodes: u32,
    /// Events, which are small and never change.
    pub events: u32,
}

/// The index of an object among those of its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ObjectIndex {
    Pod(u32),
    Lease(u32),
    Event(u32),
}

/// A write that is conditional on the object's modification revision.
#[derive(Debug)]
pub(super) struct ObjectWrite {
    pub(super) object: ObjectIndex,
    pub(super) key: Vec<u8>,
    /// `None` deletes the object.
    pub(super) value: Option<Vec<u8>>,
    /// Zero if the object must not exist.
    pub(super) revision: i64,
}

/// The state of all objects.
#[derive(Debug)]
pub(super) struct Population<'a> {
    catalog: &'a ObjectCatalog,
    counts: ObjectCounts,
    seed: u64,
    random: Rng,
    pods: Vec<PodState>,
    /// The revision of each lease, or `None` while a write is in flight.
    leases: Vec<Option<i64>>,
    next_lease: u32,
    next_serial: u32,
    /// Deleted pods, which wait for a replacement.
    vacant: VecDeque<u32>,
    /// New pods, which wait for their next stage.
    starting: VecDeque<u32>,
}

#[derive(Clone, Copy, Debug)]
struct PodState {
    revision: i64,
    serial: u32,
    created_s: u32,
    started_s: u32,
    stage: PodStage,
    restarts: u8,
    /// Whether the pod is neither queued nor being written.
    is_idle: bool,
}

impl<'a> Population<'a> {
    pub(super) fn new(catalog: &'a ObjectCatalog, counts: ObjectCounts, seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let pod = |serial| {
            let created_s = random.u32(..START_S - 60);
            let started_s = created_s + random.u32(4..60);
            PodState { started_s, stage: PodStage::Ready, ..PodState::new(serial, created_s) }
        };
        Self {
            catalog,
            counts,
            pods: (0..counts.pods).map(pod).collect(),
            seed: random.u64(..),
            random,
            leases: vec![None; counts.nodes as usize],
            next_lease: 0,
            next_serial: counts.pods,
            vacant: VecDeque::new(),
            starting: VecDeque::new(),
        }
    }

    /// Returns all objects in preload order.
    pub(super) fn objects(&self) -> impl Iterator<Item = ObjectIndex> + use<> {
        let leases = (0..self.counts.nodes).map(ObjectIndex::Lease);
        let events = (0..self.counts.events).map(ObjectIndex::Event);
        leases.chain(events).chain((0..self.counts.pods).map(ObjectIndex::Pod))
    }

    /// Returns the write that preloads `object`.
    pub(super) fn initial(&self, object: ObjectIndex) -> ObjectWrite {
        match object {
            ObjectIndex::Pod(index) => {
                self.pod_write(index, u64::from(self.pods[index as usize].started_s + 5))
            }
            ObjectIndex::Lease(node) => self.lease_write(node, 0),
            ObjectIndex::Event(serial) => {
                let mut identity = self.identity(serial, 1);
                identity.created_s = START_S - 3600 + (identity.seed % 3000) as u32;
                identity.started_s = identity.created_s + (identity.seed % 599) as u32;
                render(object, self.catalog.event(serial), &identity)
            }
        }
    }

    /// Renews the next node's lease. Returns `None` if its previous renewal is still in flight.
    pub(super) fn next_lease_write(&mut self, elapsed_us: u64) -> Option<ObjectWrite> {
        let node = self.next_lease;
        let revision = self.leases.get_mut(node as usize)?.take()?;
        self.next_lease = (node + 1) % self.counts.nodes;
        Some(ObjectWrite { revision, ..self.lease_write(node, elapsed_us) })
    }

    /// Creates, updates or deletes a pod. Returns `None` if it finds no idle pod.
    pub(super) fn next_pod_write(&mut self, elapsed_us: u64) -> Option<ObjectWrite> {
        let now_s = START_S + (elapsed_us / 1_000_000) as u32;
        let choice = self.random.u8(..20);

        // Creates and starts get more turns than they need, which keeps their queues short.
        if choice < 2
            && let Some(index) = self.vacant.pop_front()
        {
            self.pods[index as usize] = PodState::new(self.next_serial, now_s);
            self.next_serial = (self.next_serial + 1) % POD_NAMES as u32;
            return Some(self.pod_write(index, now_s.into()));
        }

        let starting = if choice < 6 { self.starting.pop_front() } else { None };
        let index = starting.or_else(|| self.idle_pod())?;
        let pod = &mut self.pods[index as usize];
        pod.is_idle = false;
        if choice == 19 {
            return Some(ObjectWrite { value: None, ..self.pod_write(index, now_s.into()) });
        }

        // One in four readiness failures restarts the containers.
        let restarts = pod.stage == PodStage::Ready && self.random.u8(..4) == 0;
        pod.restarts = pod.restarts.saturating_add(restarts.into());
        if restarts || pod.stage == PodStage::Creating {
            pod.started_s = now_s;
        }
        pod.stage = match pod.stage {
            PodStage::Pending => PodStage::Creating,
            PodStage::Creating | PodStage::Unready => PodStage::Ready,
            PodStage::Ready => PodStage::Unready,
        };
        Some(self.pod_write(index, now_s.into()))
    }

    /// Completes a write. `revision` is the object's modification revision, or zero if it is gone.
    pub(super) fn complete(&mut self, object: ObjectIndex, revision: i64) {
        match object {
            ObjectIndex::Pod(index) => {
                let pod = &mut self.pods[index as usize];
                pod.revision = revision;
                match pod.stage {
                    _ if revision == 0 => self.vacant.push_back(index),
                    PodStage::Pending | PodStage::Creating => self.starting.push_back(index),
                    PodStage::Unready | PodStage::Ready => pod.is_idle = true,
                }
            }
            ObjectIndex::Lease(node) => self.leases[node as usize] = Some(revision),
            ObjectIndex::Event(_) => {}
        }
    }

    fn idle_pod(&mut self) -> Option<u32> {
        let probes = if self.pods.is_empty() { 0 } else { MAX_PROBES };
        let mut candidates = (0..probes).map(|_| self.random.u32(..self.counts.pods));
        candidates.find(|index| self.pods[*index as usize].is_idle)
    }

    fn pod_write(&self, index: u32, changed_s: u64) -> ObjectWrite {
        let PodState { revision, serial, created_s, started_s, stage, restarts, .. } =
            self.pods[index as usize];
        let (changed_us, identity) = (changed_s * 1_000_000, self.identity(serial, 2));
        let identity = ObjectIdentity { restarts, created_s, started_s, changed_us, ..identity };
        let write = render(ObjectIndex::Pod(index), self.catalog.pod(serial, stage), &identity);
        ObjectWrite { revision, ..write }
    }

    fn lease_write(&self, node: u32, elapsed_us: u64) -> ObjectWrite {
        let mut identity = ObjectIdentity { node, ..self.identity(node, 3) };
        identity.created_s = (identity.seed % u64::from(START_S)) as u32;
        identity.changed_us = u64::from(START_S) * 1_000_000 + elapsed_us;
        render(ObjectIndex::Lease(node), self.catalog.lease(), &identity)
    }

    /// `kind` separates the random values of objects that share a serial number.
    fn identity(&self, serial: u32, kind: u64) -> ObjectIdentity {
        let mut random = Rng::with_seed(self.seed ^ (kind << 32) ^ u64::from(serial));
        let (seed, node) = (random.u64(..), random.u32(..self.counts.nodes.max(1)));
        ObjectIdentity { serial, seed, node, ..ObjectIdentity::default() }
    }
}

impl PodState {
    fn new(serial: u32, created_s: u32) -> Self {
        let (stage, started_s) = (PodStage::Pending, created_s);
        Self { revision: 0, serial, created_s, started_s, stage, restarts: 0, is_idle: false }
    }
}

fn render(
    object: ObjectIndex,
    template: &ObjectTemplate,
    identity: &ObjectIdentity,
) -> ObjectWrite {
    let (key, value) = (template.key.render(identity), template.value.render(identity));
    ObjectWrite { object, key, value: Some(value), revision: 0 }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn every_compare_succeeds_and_most_writes_are_updates() {
        let catalog = ObjectCatalog::new(2, 1).unwrap();
        let counts = ObjectCounts { pods: 200, nodes: 200, events: 200 };
        let mut population = Population::new(&catalog, counts, 1);
        let mut objects = population.objects();
        let mut store = BTreeMap::new();
        let (mut creates, mut deletes) = (0, 0);
        for revision in 1..=4600 {
            let write = match objects.next() {
                Some(object) => population.initial(object),
                None if revision % 2 == 0 => population.next_lease_write(0).unwrap(),
                None => population.next_pod_write(0).unwrap(),
            };
            assert_eq!(store.remove(&write.key).unwrap_or(0), write.revision);
            creates += u32::from(write.revision == 0 && revision > 600);
            deletes += u32::from(write.value.is_none());
            store.extend(write.value.is_some().then_some((write.key, revision)));
            population.complete(write.object, write.value.map_or(0, |_| revision));
        }
        assert!((70..130).contains(&creates) && (70..130).contains(&deletes));
    }
}
