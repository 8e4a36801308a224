//! The inputs of a trial.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quoin_backup::RemoteMember;
use quoin_client::Options;
use quoin_config::Config;
use quoin_datadir::DataDir;

use crate::launch::Launch;

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The member and the settings of a trial.
pub struct Trial {
    /// The etcd member whose log is read.
    pub member: RemoteMember,
    /// The options of the connections to all members.
    pub options: Options,
    /// How that member was started.
    pub launch: Launch,
    /// Its settings, as quoin reads them.
    pub config: Config,
    /// Its data directory.
    pub dir: DataDir,
    /// The directory in which the trial creates its own.
    pub scratch_dir: PathBuf,
    /// The time at which the trial is over. Without one, it runs until it is stopped.
    pub deadline: Option<Instant>,
    /// Set by a signal to stop the trial.
    pub is_stopped: Arc<AtomicBool>,
}

impl Trial {
    pub(crate) fn is_over(&self) -> bool {
        self.is_stopped() || self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }

    /// Returns the page at `path` of a member's client URL, or an empty one after an error.
    pub(crate) fn fetch(&self, member: &RemoteMember, path: &str) -> String {
        let tls = self.options.tls.clone().unwrap_or_default();
        let url = format!("{}{path}", member.endpoint.trim_end_matches('/'));
        let fetch = quoin_client::v2::fetch(&url, &tls, FETCH_TIMEOUT);
        let fetch = async { tokio::time::timeout(FETCH_TIMEOUT, fetch).await };

        let page = member.runtime.block_on(fetch).ok().and_then(Result::ok);
        String::from_utf8_lossy(&page.unwrap_or_default()).into_owned()
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }
}
