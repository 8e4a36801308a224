//! The background tasks of a running member. Shutdown aborts them.
//!
//! Each is a critical task: its panic stops the member (see `quoin-critical-task`).

use std::sync::Arc;

use quoin_api_v2 as v2;
use quoin_backup::Shipper;
use quoin_cluster::{ClusterTasks, CorruptionChecker};
use quoin_config::Feature;
use quoin_critical_task::spawn;
use quoin_frontend::clock::request_timeout;
use quoin_grpc::quota::{self, Quota};
use quoin_log as log;
use quoin_response_budget::ResponseBudget;
use quoin_runtime::NodeHandle;
use tokio::task::JoinHandle;

use super::defragment;
use super::error::BootError;
use super::running::RunningMember;
use crate::{Allocator, compactor, disk_space, memory};

impl RunningMember {
    /// Spawns the background tasks, which run until they are aborted.
    pub(super) fn start_tasks(&self, quota: &Arc<Quota>) -> Result<Vec<JoinHandle<()>>, BootError> {
        let Self { member, config, watchers, budget, .. } = self;
        let retention = config.auto_compaction().map_err(BootError::Bootstrap)?;

        let ship_log = self.backup.as_ref().map(Shipper::log_flusher);

        let mut tasks = self.spawn_cluster_monitors();
        tasks.extend(self.spawn_hash_checks());
        tasks.extend([
            spawn(Arc::clone(watchers).run()),
            spawn(v2::sync::run(Arc::clone(self.peer_view()))),
            spawn(compactor::run(Arc::clone(member), retention)),
            spawn(Arc::clone(watchers).close_on_withdrawal(Arc::clone(member))),
            spawn(disk_space::poll(Arc::clone(member), Arc::clone(budget))),
            spawn(quota::monitor(Arc::clone(member), Arc::clone(quota), config.auto_disarm)),
            spawn(defragment::run(Arc::clone(member), self.db.rewriter(), ship_log)),
        ]);

        if let Some(allocator) = Allocator::installed() {
            tasks.push(spawn(allocator.purge_periodically()));
        }
        Ok(tasks)
    }

    /// Spawns the task that fits the member's buffers into a changed memory limit.
    pub(super) fn spawn_memory_monitor(&self, responses: &Arc<ResponseBudget>) -> JoinHandle<()> {
        let member = Arc::clone(&self.member);
        let config = Arc::clone(&self.config);
        let transport = Arc::clone(&self.transport);
        spawn(memory::follow_limit(member, config, transport, Arc::clone(responses)))
    }

    /// Returns the checker that compares this member's hashes with those of its peers.
    pub(super) fn corruption_checker(&self) -> CorruptionChecker {
        let NodeHandle { id, cluster_id, .. } = *self.member;
        let dialer = self.transport.dialer().clone();
        let timeout = request_timeout(&self.config);
        CorruptionChecker { id, cluster_id, dialer, timeout }
    }

    /// Spawns the tasks that maintain the cluster: the survey, its version, its members and its
    /// witness.
    fn spawn_cluster_monitors(&self) -> Vec<JoinHandle<()>> {
        let tasks = ClusterTasks {
            config: &self.config,
            peers: &self.peers,
            changes: &self.changes,
            dialer: self.transport.dialer(),
            fs: &self.fs,
            dir: &self.dir,
            start: self.own_start.clone(),
        };
        tasks.into_futures().into_iter().map(spawn).collect()
    }

    /// Spawns those of etcd's periodic corruption checks that are enabled.
    fn spawn_hash_checks(&self) -> Vec<JoinHandle<()>> {
        let Self { member, config, .. } = self;
        let checker = self.corruption_checker();
        let mut tasks = Vec::new();

        let period = config.corrupt_check_time.std();
        if !period.is_zero() {
            log::info!("enabled corruption checking",
                "local-member-id" => format!("{:x}", member.id), "interval" => period);
            tasks.push(spawn(checker.clone().monitor_kv_hash(Arc::clone(member), period)));
        }

        if config.feature_gates.enabled(Feature::CompactHashCheck) {
            let period = config.compact_hash_check_time.std();
            tasks.push(spawn(checker.monitor_compact_hash(Arc::clone(member), period)));
        }
        tasks
    }
}
