//! The inputs of a trial.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use quoin_client::Options;
use quoin_config::Config;
use quoin_datadir::DataDir;

use crate::remote_member::RemoteMember;

/// The member and the settings of a trial.
pub(crate) struct Trial {
    pub(crate) member: RemoteMember,
    /// The options of the connections to all members.
    pub(crate) options: Options,
    pub(crate) config: Config,
    pub(crate) dir: DataDir,
    /// The directory in which the trial creates its own.
    pub(crate) scratch_dir: PathBuf,
    /// The time at which the trial is over. Without one, it runs until it is stopped.
    pub(crate) deadline: Option<Instant>,
    pub(crate) is_stopped: Arc<AtomicBool>,
}

impl Trial {
    pub(super) fn is_over(&self) -> bool {
        self.is_stopped() || self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }
}
