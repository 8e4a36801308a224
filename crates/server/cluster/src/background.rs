//! The background tasks that maintain a cluster: the survey, its version, its members and its
//! witness.
//!
//! The tasks are boxed, so that they are compiled in this crate and not in the one that polls them.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use quoin_config::Config;
use quoin_datadir::DataDir;
use quoin_node::life::OwnStart;
use quoin_peer::Dialer;
use quoin_vfs::FileSystem;

use crate::survey::running;
use crate::{MemberChanges, Peers, downgrade, publish};

/// The parts of a running member that its cluster tasks use.
pub struct ClusterTasks<'a> {
    /// The member's settings.
    pub config: &'a Config,
    /// The member's link to the peer transport.
    pub peers: &'a Arc<Peers>,
    /// The proposer of membership changes.
    pub changes: &'a MemberChanges,
    /// The dialer for other members' peer ports.
    pub dialer: &'a Dialer,
    /// The file system that holds `dir`.
    pub fs: &'a Arc<dyn FileSystem>,
    /// The member's data directory.
    pub dir: &'a DataDir,
    /// The member as it has started.
    pub start: OwnStart,
}

impl ClusterTasks<'_> {
    /// Returns the tasks, for the caller to spawn.
    pub fn into_futures(self) -> Vec<BoxFuture<'static, ()>> {
        let Self { config, peers, changes, dialer, .. } = self;
        let peer_view = &changes.health().peers;
        let witness = changes.witness();

        let mut tasks: Vec<BoxFuture<'static, ()>> = vec![
            Box::pin(running::run(
                Arc::clone(peers),
                Arc::clone(peer_view),
                dialer.clone(),
                self.start,
            )),
            Box::pin(publish::cluster_version(Arc::clone(peer_view))),
            Box::pin(changes.clone().admit_deferred_learners()),
            Box::pin(Arc::clone(peers).run_autopilot()),
            Box::pin(Arc::clone(witness).maintain(changes.clone(), config.witness.clone())),
            Box::pin(Arc::clone(witness).check_writes()),
            Box::pin(Arc::clone(witness).fence(Arc::clone(self.fs), self.dir.clone())),
            Box::pin(downgrade::monitor(Arc::clone(peer_view), config.downgrade_check_time.std())),
        ];

        // Autopilot keeps learners as spares.
        if config.auto_promote && config.autopilot_size == 0 {
            tasks.push(Box::pin(changes.clone().auto_promote()));
        }
        tasks
    }
}
