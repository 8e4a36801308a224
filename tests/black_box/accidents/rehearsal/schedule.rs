//! Draws the order of the events, their members and their overlaps from a seed.

use std::fmt;

use quoin_tests::rng::Rng;

use self::Event::*;
use super::parse_name;

pub(super) const MEMBERS: usize = 3;
/// The member on the host of the local API server. A replacement would replace that server too.
pub(super) const LOCAL_MEMBER: usize = 0;

/// The module `events` performs these.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    Migration,
    Upgrade,
    RollingRestart,
    Replacement,
    CertificateRenewal,
    SnapshotSave,
    Import,
    Deletion,
    KilledLeader,
    RestartOfAll,
    CutOff,
    BrokenLink,
    PacketLoss,
    LargePacketsLost,
    Frozen,
    SlowDisk,
    HungDisk,
    FullDisk,
    BusyCpu,
}

/// A seed draws one pair of each list. The second event lasts while the first one happens.
const OVERLAPS: [&[(Event, Event)]; 2] = [
    &[(RollingRestart, Import), (Replacement, Import), (KilledLeader, Import), (Import, BusyCpu)],
    &[(Replacement, SnapshotSave), (Replacement, SlowDisk), (KilledLeader, SlowDisk)],
];

/// An event, and the roles in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) event: Event,
    /// An event that lasts meanwhile, on the member after `member`.
    pub(super) during: Option<Event>,
    /// The affected member, or the first of several.
    pub(super) member: usize,
    /// The leader when the event starts.
    pub(super) leader: usize,
}

impl Event {
    pub(super) const ALL: [Self; 19] = [
        Migration,
        Upgrade,
        RollingRestart,
        Replacement,
        CertificateRenewal,
        SnapshotSave,
        Import,
        Deletion,
        KilledLeader,
        RestartOfAll,
        CutOff,
        BrokenLink,
        PacketLoss,
        LargePacketsLost,
        Frozen,
        SlowDisk,
        HungDisk,
        FullDisk,
        BusyCpu,
    ];

    fn is_routine(self) -> bool {
        self < KilledLeader
    }
}

impl Step {
    pub(super) fn is_routine(self) -> bool {
        self.event.is_routine() && self.during.is_none_or(Event::is_routine)
    }

    /// Returns whether quoin promises to hide this failure, whatever it costs on etcd.
    pub(super) fn is_hidden(self) -> bool {
        matches!(self.event, SlowDisk | HungDisk)
    }

    /// Returns the events without the roles, such as `Replacement+Import`.
    pub(super) fn name(self) -> String {
        let during = self.during.map(|it| format!("+{it:?}"));
        format!("{:?}{}", self.event, during.unwrap_or_default())
    }

    pub(super) fn parse(text: &str) -> Self {
        let parts: Vec<&str> = text.split('/').collect();
        let [name, member, leader] = parts[..] else { panic!("{text:?} is no step") };
        let mut events = name.split('+').map(|name| parse_name(name, &Event::ALL));
        Self {
            event: events.next().expect("a name"),
            during: events.next(),
            member: member.parse().expect("a member"),
            leader: leader.parse().expect("a member"),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.name(), self.member, self.leader)
    }
}

/// Returns the step that deploys quoin, each other event once, and two overlaps.
pub(super) fn draw(seed: u64, has_older_release: bool) -> Vec<Step> {
    let mut rng = Rng::new(seed);
    let first = if has_older_release && seed % 2 == 1 { Upgrade } else { Migration };

    let mut events: Vec<Event> = Event::ALL.into_iter().filter(|it| *it > Upgrade).collect();
    events.sort_by_cached_key(|_| rng.any());
    let position = |event| events.iter().position(|it| *it == event).expect("it is drawn");
    let (import, deletion) = (position(Import), position(Deletion));
    if deletion < import {
        events.swap(import, deletion);
    }

    // The overlaps come last, so that the store never holds two imports.
    let overlaps = OVERLAPS.map(|pairs| *rng.pick(pairs)).map(|(it, during)| (it, Some(during)));
    let alone = [first].into_iter().chain(events).map(|event| (event, None));
    alone.chain(overlaps).map(|(event, during)| cast(event, during, &mut rng)).collect()
}

/// Returns the `chosen` steps of a schedule, and the earlier ones that they depend on.
pub(super) fn with_prerequisites(schedule: &[Step], chosen: &[Step]) -> Vec<Step> {
    let deletes = chosen.iter().any(|step| step.event == Deletion);
    let is_needed = |step: &Step| match (step.event, step.during) {
        (Migration | Upgrade, _) => true,
        (Import, None) => deletes,
        _ => false,
    };
    schedule.iter().copied().filter(|step| chosen.contains(step) || is_needed(step)).collect()
}

fn cast(event: Event, during: Option<Event>, rng: &mut Rng) -> Step {
    let members: Vec<usize> = (0..MEMBERS).collect();
    let mut candidates = members.clone();
    if event == Replacement {
        candidates.remove(LOCAL_MEMBER);
    }

    let member = *rng.pick(&candidates);
    let leader = match event {
        KilledLeader => member,
        BrokenLink => (member + 1) % MEMBERS,
        _ => *rng.pick(&members),
    };
    Step { event, during, member, leader }
}

#[test]
fn each_seed_has_every_event_and_deletes_after_it_imports() {
    for seed in 0..50 {
        let steps = draw(seed, true);
        let alone = steps.iter().filter(|step| step.during.is_none());
        let alone: Vec<Event> = alone.map(|step| step.event).collect();
        let position = |event| alone.iter().position(|it| *it == event);

        assert_eq!(alone[0], if seed % 2 == 0 { Migration } else { Upgrade });
        assert!(Event::ALL[2..].iter().all(|it| position(*it).is_some()), "{steps:?}");
        assert!(position(Import) < position(Deletion), "{steps:?}");

        let deletion = *steps.iter().find(|step| step.event == Deletion).unwrap();
        let repeated = with_prerequisites(&steps, &[deletion]).into_iter().map(|step| step.event);
        assert_eq!(Vec::from_iter(repeated), [alone[0], Import, Deletion]);
        assert!(steps.iter().all(|step| Step::parse(&step.to_string()) == *step));
    }
}
