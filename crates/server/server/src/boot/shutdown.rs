//! Graceful shutdown, ordered so that it does not fail requests that the member has accepted.
//!
//! Invariants:
//! - Consensus runs until the client requests have drained and leadership has been offered.
//! - The backup and `member/snap/db` are finished after the log thread, so they see every write.

use std::time::{Duration, Instant};

use quoin_api::error::Error;
use quoin_frontend::http::MetricsServer;
use quoin_frontend::serve::NetworkThreads;
use quoin_log as log;
use quoin_raft::NodeId;
use quoin_runtime::{Input, QueuedInput};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::running::RunningMember;
use super::stop_source::StopReason;

/// How often a stopping leader checks whether a new leader has been elected.
const TRANSFER_POLL: Duration = Duration::from_millis(10);
/// The number of heartbeat intervals for which the old leader keeps forwarding proposals to the new
/// one.
const RELAY_HEARTBEATS: u32 = 2;

impl RunningMember {
    /// Shuts down in an order that loses no request: drains clients, transfers leadership, stops
    /// the threads and the peer transport, and writes the final database file.
    pub(super) async fn stop(
        self,
        reason: StopReason,
        network: Option<NetworkThreads>,
        metrics: Option<MetricsServer>,
        stop_peers: &watch::Sender<bool>,
        peer_addresses: &[String],
    ) {
        let [closing, closed] = self.config.closing_records();
        log::write(&closing);

        // Consensus keeps running until the writes in flight have committed.
        self.watchers.close();
        if let Some(network) = network {
            spawn_blocking(move || network.stop()).await.ok();
        }
        // A successor would keep the discarded side serving.
        if reason != StopReason::Superseded {
            self.transfer_leadership().await;
        }

        let Self { inputs, threads, backup, .. } = self;
        let stopped = spawn_blocking(move || {
            drop(inputs.send(QueuedInput::Stop));
            threads.join();
            if let Some(metrics) = metrics {
                metrics.stop();
            }
            // Stop the backup last, so that it includes every write and delays no client.
            if let Some(backup) = backup {
                backup.stop();
            }
        });
        if stopped.await.is_err() {
            log::warn!("a thread panicked while stopping");
        }

        for address in peer_addresses {
            log::info!("stopping serving peer traffic", "address" => address);
        }
        stop_peers.send_replace(true);
        self.transport.stop();
        for address in peer_addresses {
            log::info!("stopped serving peer traffic", "address" => address);
        }

        let db = self.db;
        spawn_blocking(move || db.stop()).await.ok();
        log::write(&closed);
    }

    /// If this member is the leader, transfers leadership to another voter.
    async fn transfer_leadership(&self) {
        let id = format!("{:x}", self.member.id);
        if !self.member.is_leader() {
            log::info!("skipped leadership transfer; local server is not leader",
                "local-member-id" => id,
                "current-leader-member-id" => format!("{:x}", self.member.leader()));
            return;
        }

        let view = self.member.view();
        let mut others = view.membership().members().filter(|other| other.id != self.member.id);
        if others.all(|other| other.is_learner) {
            log::info!("skipped leadership transfer for single voting member cluster",
                "local-member-id" => &id, "current-leader-member-id" => &id);
            return;
        }

        let Some(target) = self.changes.successor() else {
            log::info!("skipped leadership transfer; local server is the only reachable voter",
                "local-member-id" => id);
            return;
        };

        self.transfer_leadership_to(target).await;
    }

    /// Starts a transfer to `target`, and waits up to an election timeout for a new leader.
    async fn transfer_leadership_to(&self, target: u64) {
        let id = format!("{:x}", self.member.id);
        let transferee = format!("{target:x}");
        let started = Instant::now();
        log::info!("leadership transfer starting", "local-member-id" => &id,
            "current-leader-member-id" => &id, "transferee-member-id" => &transferee);

        let moved = async {
            self.member.input(Input::TransferLeader(NodeId(target))).ok();
            while self.member.is_leader() || self.member.leader() == 0 {
                tokio::time::sleep(TRANSFER_POLL).await;
            }
        };
        let election = self.config.election();
        if tokio::time::timeout(election, moved).await.is_err() {
            log::warn!("leadership transfer failed", "local-member-id" => &id,
                "error" => Error::TimeoutLeaderTransfer.to_string());
            return;
        }

        log::info!("leadership transfer finished", "local-member-id" => &id,
            "old-leader-member-id" => &id, "new-leader-member-id" => &transferee,
            "took" => started.elapsed());
        // Followers forward proposals here until they learn of the new leader.
        tokio::time::sleep(RELAY_HEARTBEATS * self.config.heartbeat()).await;
    }
}
