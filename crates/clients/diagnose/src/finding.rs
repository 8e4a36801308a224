//! Findings: a problem, the evidence for it, and the steps to fix it.

use serde::ser::SerializeStruct as _;
use serde::{Serialize, Serializer};

use crate::CtlTarget;
use crate::kind::{FindingKind, FindingScope, Severity};

/// A problem in the cluster, or a possible improvement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The machine-readable type of the problem.
    pub kind: FindingKind,
    /// How urgently an operator must act.
    pub severity: Severity,
    /// A short summary of the problem.
    pub what: String,
    /// The observations that support the finding.
    pub why: Vec<String>,
    /// The remediation steps, in order.
    pub fix: Vec<RemediationStep>,
    /// The kinds of other findings that probably caused this one.
    pub follows_from: Vec<FindingKind>,
}

impl Serialize for Finding {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut finding = serializer.serialize_struct("Finding", 7)?;
        finding.serialize_field("kind", &self.kind)?;
        finding.serialize_field("severity", &self.severity)?;
        finding.serialize_field("what", &self.what)?;
        finding.serialize_field("why", &self.why)?;
        finding.serialize_field("fix", &self.fix)?;
        finding.serialize_field("follows_from", &self.follows_from)?;
        finding.serialize_field("affects_health", &self.affects_health())?;
        finding.end()
    }
}

impl Finding {
    /// Returns whether this makes the cluster unhealthy: writes fail, a member is missing or has
    /// other data, or the cluster survives fewer failures than it should.
    pub fn affects_health(&self) -> bool {
        self.severity != Severity::Advice && self.kind.facts().scope == FindingScope::Health
    }

    pub(crate) fn new(kind: FindingKind, what: impl Into<String>, why: Vec<String>) -> Self {
        let severity = kind.facts().severity;
        Self { kind, severity, what: what.into(), why, fix: Vec::new(), follows_from: Vec::new() }
    }

    /// Appends a step that does not contact the cluster. `command` is empty if it is only a note.
    pub(crate) fn fix(mut self, command: impl Into<String>, note: impl Into<String>) -> Self {
        let command = command.into();
        assert!(!command.starts_with("etcdctl"), "an etcdctl command needs its target");
        self.fix.push(RemediationStep { command, note: note.into(), ctl: None });
        self
    }

    /// Appends a step that runs `etcdctl` on the observed cluster.
    pub(crate) fn ctl(self, arguments: impl Into<String>, note: impl Into<String>) -> Self {
        self.push_ctl(CtlStep { arguments: arguments.into(), endpoints: None }, note.into())
    }

    /// Appends a step that runs `etcdctl` on the members at the comma-separated `endpoints`.
    pub(crate) fn ctl_at(self, endpoints: &str, arguments: &str, note: &str) -> Self {
        let step =
            CtlStep { arguments: arguments.to_owned(), endpoints: Some(endpoints.to_owned()) };
        self.push_ctl(step, note.to_owned())
    }

    fn push_ctl(mut self, step: CtlStep, note: String) -> Self {
        self.fix.push(RemediationStep { command: String::new(), note, ctl: Some(step) });
        self
    }

    /// Names a cause of this finding that the table of kinds lacks, because it does not hold
    /// for every finding of the kind. The cause must be reported too, and be declared first.
    pub(crate) fn caused_by(mut self, cause: FindingKind) -> Self {
        assert!(cause < self.kind, "causes are declared before their effects");
        self.follows_from.push(cause);
        self
    }
}

/// One remediation step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RemediationStep {
    /// A shell command to run, or empty if the step has none.
    pub command: String,
    /// The purpose of the step, or where to run the command.
    pub note: String,
    #[serde(skip)]
    ctl: Option<CtlStep>,
}

/// An `etcdctl` command that is not directed at a cluster yet.
#[derive(Clone, Debug, PartialEq, Eq)]
struct CtlStep {
    arguments: String,
    endpoints: Option<String>,
}

impl RemediationStep {
    /// Writes the step's `etcdctl` commands for `target`.
    pub(crate) fn aim(&mut self, target: &CtlTarget) {
        self.note = target.aim(&self.note);
        if let Some(CtlStep { arguments, endpoints }) = &self.ctl {
            self.command = match endpoints {
                Some(endpoints) => target.command_at(endpoints, arguments),
                None => target.command(arguments),
            };
        }
    }

    pub(crate) fn needs_quorum(&self) -> bool {
        const LOCAL: [&str; 2] = ["endpoint status", "witness status"];
        let is_local = |step: &CtlStep| LOCAL.iter().any(|local| step.arguments.starts_with(local));
        self.ctl.as_ref().is_some_and(|step| !is_local(step))
    }
}
