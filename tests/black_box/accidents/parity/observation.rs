//! Describes a settled cluster as a user sees it, and compares two such observations.

use std::collections::BTreeSet;

/// Something that a user can try. `tests/clients/go/observe` performs all but the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Check {
    /// The writes that were acknowledged before the accident are there.
    OldWrites,
    /// The writes that were acknowledged since are there.
    NewWrites,
    /// At most one client gets a lock.
    Lock,
    Write,
    Read,
    Watch,
    Session,
    /// A serializable read works, which shows that the member has started.
    LocalRead,
    Health,
    Livez,
    Readyz,
    /// The operator's procedure reaches its goal.
    Goal,
}

impl Check {
    const ALL: [Self; 12] = {
        use Check::*;
        [
            OldWrites, NewWrites, Lock, Write, Read, Watch, Session, LocalRead, Health, Livez,
            Readyz, Goal,
        ]
    };

    pub(super) fn parse(name: &str) -> Self {
        let found = Self::ALL.into_iter().find(|check| format!("{check:?}") == name);
        found.unwrap_or_else(|| panic!("no check is named {name:?}"))
    }

    pub(super) fn is_safety(self) -> bool {
        matches!(self, Self::OldWrites | Self::NewWrites | Self::Lock)
    }

    /// Returns the check that a probe vouches for.
    fn vouches_for(self) -> Option<Self> {
        match self {
            Self::Health | Self::Readyz => Some(Self::Write),
            Self::Livez => Some(Self::LocalRead),
            _ => None,
        }
    }
}

/// A check, and the member that it went through, or `all`.
pub(super) type Failure = (Check, String);

/// The checks that fail.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Observation(BTreeSet<Failure>);

impl Observation {
    /// Parses failures such as `Write@m1: reason`, which are separated by tabs.
    pub(super) fn parse(line: &str) -> Self {
        let failure = |text: &str| {
            let (check, rest) = text.split_once('@').expect("a check and a target");
            let target = rest.split(':').next().unwrap_or(rest);
            (Check::parse(check), target.to_owned())
        };
        Self(line.trim().split('\t').filter(|text| !text.is_empty()).map(failure).collect())
    }

    pub(super) fn is_clean(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn fails(&self, check: Check, target: &str) -> bool {
        self.0.contains(&(check, target.to_owned()))
    }

    /// Returns the checks in which this observation is worse than `reference`.
    pub(super) fn worse_than(&self, reference: &Self) -> BTreeSet<Failure> {
        let targets: BTreeSet<&String> = self.0.iter().map(|(_, target)| target).collect();
        let mut worse = BTreeSet::new();
        for target in targets {
            let checks = Check::ALL.into_iter().filter(|it| self.is_worse(reference, *it, target));
            worse.extend(checks.map(|check| (check, target.clone())));
        }
        worse
    }

    fn is_worse(&self, reference: &Self, check: Check, target: &str) -> bool {
        if check.is_safety() {
            return self.fails(check, target) && !reference.has_failed(check);
        }
        // It is better to refuse than to serve without acknowledged writes, or from two sides.
        let excuses = |(check, at): &Failure| {
            check.is_safety() && (at == target || at == "all" || target == "all")
        };
        if reference.0.iter().any(excuses) {
            return false;
        }
        let Some(service) = check.vouches_for().filter(|_| target != "all") else {
            return self.fails(check, target) && !reference.fails(check, target);
        };

        let state = |it: &Self| (it.fails(service, target), it.fails(check, target));
        match (state(self), state(reference)) {
            // The probe passes although the service fails. A member that waits is rightly alive.
            ((true, false), theirs) => theirs != (true, false) && check != Check::Livez,
            // The probe fails although the service works, which matters if it passes on etcd.
            ((false, true), theirs) => theirs == (false, false),
            _ => false,
        }
    }

    fn has_failed(&self, check: Check) -> bool {
        self.0.iter().any(|(failed, _)| *failed == check)
    }
}

#[test]
fn only_a_loss_for_the_user_is_worse() {
    let down = "Write@m1 LocalRead@m1 Health@m1 Livez@m1 Readyz@m1";
    for (ours, theirs, worse) in [
        ("", down, ""),
        (down, down, ""),
        (down, "", "Write@m1 LocalRead@m1"),
        ("Write@m2", "Write@m1", "Write@m2 Health@m2 Readyz@m2"),
        ("Write@m1 Health@m1", down, "Readyz@m1"),
        ("Write@m1", "Write@m1", ""),
        ("Write@m1 LocalRead@m1 Health@m1 Readyz@m1", down, ""),
        ("Livez@m1", "", "Livez@m1"),
        ("Write@all", "", "Write@all"),
        ("Readyz@m1", "", "Readyz@m1"),
        ("Readyz@m1", down, ""),
        ("OldWrites@m1 Lock@all", down, "OldWrites@m1 Lock@all"),
        (down, "OldWrites@m1", ""),
        (down, "Lock@all", ""),
        (down, "OldWrites@m2", "Write@m1 LocalRead@m1"),
        ("OldWrites@m1 NewWrites@m1", "NewWrites@m2", "OldWrites@m1"),
    ] {
        let parse = |text: &str| Observation::parse(&text.replace(' ', "\t"));
        assert_eq!(parse(ours).worse_than(&parse(theirs)), parse(worse).0, "{ours} | {theirs}");
    }
}
