//! Gives the cluster the version of an older etcd, and lets each leader change it as the server
//! would.
//!
//! Invariant: until the operator cancels the hold, that etcd can return, with at most a downgrade.

use quoin_api::membershippb::ClusterVersionSetRequest;
use quoin_store::{ClusterVersion, VersionStep};

use super::OperatorRun;
use crate::check::{CheckResult, Violation, ensure};
use crate::sabotage::Sabotage;

/// Number of restarts before the operator cancels the hold.
const RESTARTS: usize = 2;

impl OperatorRun {
    /// Continues as the cluster of etcd 3.4, 3.5 or 3.6 whose last member has moved to quoin.
    pub(super) fn finish_migration(&mut self) -> CheckResult {
        let older = ClusterVersion { minor: self.rng.between(4, 6), ..ClusterVersion::NEWEST };
        self.note(&format!("the members come from etcd {older}"));
        self.set_version(older)?;

        for _ in 0..RESTARTS {
            let id = *self.rng.pick(&self.ids());
            self.stop(id);
            // A short log has started without this flag, so it would take effect again.
            self.machine(id).stopped.has_force_flag = false;
            self.start(id)?;
            match self.due_step()? {
                VersionStep::Set(version) => self.set_version(version)?,
                VersionStep::Held(version) if self.has_bug(Sabotage::VersionRisesUnasked) => {
                    self.set_version(version)?;
                }
                VersionStep::Held(_) | VersionStep::Keep => {}
            }

            let version = self.histories.latest().membership().version();
            ensure(version.is_some_and(|it| it.minor <= older.minor + 1), || {
                format!("etcd {older} cannot return to cluster version {version:?}")
            })?;
        }

        if let VersionStep::Held(version) = self.due_step()? {
            self.note("the operator cancels the hold");
            self.set_version(version)?;
        }
        let version = self.histories.latest().membership().version();
        ensure(version == Some(ClusterVersion::NEWEST), || {
            format!("the cluster version stays at {version:?}")
        })
    }

    /// Returns the leader's decision, from its own state.
    fn due_step(&mut self) -> Result<VersionStep, Violation> {
        self.settle()?;
        let leader = self.leader().ok_or("a settled cluster has no leader".to_owned())?;
        let current = self.view(leader).membership().version();
        Ok(VersionStep::due(current, Some(ClusterVersion::NEWEST), None))
    }

    fn set_version(&mut self, version: ClusterVersion) -> CheckResult {
        self.settle()?;
        let leader = self.leader().ok_or("a settled cluster has no leader".to_owned())?;
        self.request(leader, &ClusterVersionSetRequest { ver: version.to_string() }.into())?;
        self.settle()
    }
}
