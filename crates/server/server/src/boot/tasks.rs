//! The background tasks of a running member. Shutdown aborts them.

use std::sync::Arc;

use quoin_cluster::{
    CorruptionChecker, downgrade, introductions, publish, rebuild as rebuilding, standing,
};
use quoin_config::Feature;
use quoin_grpc::quota::{self, Quota};
use quoin_log as log;
use quoin_runtime::NodeHandle;
use tokio::task::JoinHandle;

use super::error::BootError;
use super::running::RunningMember;
use crate::{compactor, disk_space, memory};
use quoin_api_v2 as v2;
use quoin_frontend::clock::request_timeout;

impl RunningMember {
    /// Spawns the background tasks, which run until they are aborted.
    pub(super) fn start_tasks(&self, quota: &Arc<Quota>) -> Result<Vec<JoinHandle<()>>, BootError> {
        let retention = self.config.auto_compaction().map_err(BootError::Bootstrap)?;
        let auto_disarm = self.config.auto_disarm;
        let mut tasks = self.spawn_cluster_monitors();
        tasks.extend([
            quoin_critical_task::spawn(Arc::clone(&self.watchers).run()),
            quoin_critical_task::spawn(v2::sync::run(Arc::clone(self.peer_view()))),
            quoin_critical_task::spawn(compactor::run(Arc::clone(&self.member), retention)),
            quoin_critical_task::spawn(
                Arc::clone(&self.watchers).close_on_withdrawal(Arc::clone(&self.member)),
            ),
            quoin_critical_task::spawn(disk_space::poll(
                Arc::clone(&self.member),
                Arc::clone(&self.budget),
            )),
            quoin_critical_task::spawn(disk_space::retire_stored_alarm(
                Arc::clone(&self.member),
                Arc::clone(&self.budget),
            )),
            quoin_critical_task::spawn(quota::monitor(
                Arc::clone(&self.member),
                Arc::clone(quota),
                auto_disarm,
            )),
        ]);
        if !quoin_critical_task::is_embedded() {
            tasks.push(quoin_critical_task::spawn(memory::purge_periodically()));
        }
        Ok(tasks)
    }

    pub(super) fn comparison(&self) -> CorruptionChecker {
        let NodeHandle { id, cluster_id, .. } = *self.member;
        let (dialer, timeout) = (self.transport.dialer().clone(), request_timeout(&self.config));
        CorruptionChecker { id, cluster_id, dialer, timeout }
    }

    /// Spawns the cluster maintenance tasks: version and downgrade monitoring, learner promotion,
    /// rebuilds, and the enabled consistency checks.
    fn spawn_cluster_monitors(&self) -> Vec<JoinHandle<()>> {
        let (member, config, comparison) = (&self.member, &self.config, self.comparison());
        let period = config.downgrade_check_time.std();
        let peers = &self.peers;
        let dialer = &comparison.dialer;
        let mut tasks = vec![
            quoin_critical_task::spawn(standing::monitor(
                Arc::clone(peers),
                dialer.clone(),
                self.standing,
            )),
            quoin_critical_task::spawn(introductions::dial_members(
                Arc::clone(peers),
                dialer.clone(),
            )),
            quoin_critical_task::spawn(Arc::clone(self.peer_view()).run()),
            quoin_critical_task::spawn(publish::cluster_version(Arc::clone(self.peer_view()))),
            quoin_critical_task::spawn(self.changes.clone().admit_deferred_learners()),
            quoin_critical_task::spawn(Arc::clone(&self.peers).run_autopilot()),
            quoin_critical_task::spawn(
                Arc::clone(self.changes.witness())
                    .maintain(self.changes.clone(), config.witness.clone()),
            ),
            quoin_critical_task::spawn(Arc::clone(self.changes.witness()).check_writes()),
            quoin_critical_task::spawn(
                Arc::clone(self.changes.witness()).fence(Arc::clone(&self.fs), self.dir.clone()),
            ),
            quoin_critical_task::spawn(Arc::clone(&self.peers.monitor).run()),
            quoin_critical_task::spawn(downgrade::monitor(Arc::clone(self.peer_view()), period)),
            quoin_critical_task::spawn(rebuilding::monitor(
                Arc::clone(&self.peers),
                comparison.dialer.clone(),
                self.can_rebuild,
            )),
        ];
        // Autopilot keeps learners as spares.
        if config.auto_promote && config.autopilot_size == 0 {
            tasks.push(quoin_critical_task::spawn(self.changes.clone().auto_promote()));
        }
        let period = config.corrupt_check_time.std();
        if !period.is_zero() {
            log::info!("enabled corruption checking",
                "local-member-id" => format!("{:x}", member.id), "interval" => period);
            tasks.push(quoin_critical_task::spawn(
                comparison.clone().monitor_kv_hash(Arc::clone(member), period),
            ));
        }
        if config.feature_gates.enabled(Feature::CompactHashCheck) {
            let period = config.compact_hash_check_time.std();
            tasks.push(quoin_critical_task::spawn(
                comparison.monitor_compact_hash(Arc::clone(member), period),
            ));
        }
        tasks
    }
}
