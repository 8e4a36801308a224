//! Samples the member's revision in the background, and saves the samples.
//!
//! The times are advisory, so a file that cannot be read or written never stops the member.

use std::sync::Arc;
use std::time::Duration;

use quoin_datadir::DataDir;
use quoin_grpc::RevisionSampler;
use quoin_grpc::revision_times::{RevisionTimeline, TimesFile};
use quoin_log as log;
use quoin_runtime::{NodeHandle, next_period};
use quoin_vfs::FileSystem;
use tokio::time::sleep;

const SAMPLE_PERIOD: Duration = Duration::from_millis(100);
/// Each confirmation costs a read index round, unless the member is alone.
const CONFIRM_PERIOD: Duration = Duration::from_secs(1);
/// The number of samples after a failed write until the next attempt, about a minute.
const RETRY_SAMPLES: u32 = 600;

/// Loads the member's times, and returns their sampler and the task that drives it. The times from
/// before an import are discarded, because etcd may have served another history since.
pub(super) fn open(
    member: &Arc<NodeHandle>,
    fs: &Arc<dyn FileSystem>,
    dir: &DataDir,
    has_imported: bool,
) -> (Arc<RevisionSampler>, impl Future<Output = ()> + Send + use<>) {
    let file = TimesFile::new(Arc::clone(fs), &dir.store(), member.cluster_id, member.id);
    let loaded = if has_imported { Ok(RevisionTimeline::default()) } else { file.load() };
    let timeline = loaded.unwrap_or_else(|error| {
        log::warn!("failed to read the times of revisions", "error" => error.to_string());
        RevisionTimeline::default()
    });

    let sampler = Arc::new(RevisionSampler::new(Arc::clone(member), timeline));
    let shared = Arc::clone(&sampler);
    let member = Arc::clone(member);
    let task = async move {
        tokio::join!(confirm(&shared), sample(&shared, &member, file));
    };
    (sampler, task)
}

/// Confirms the samples periodically, and retries a failed confirmation sooner.
async fn confirm(sampler: &RevisionSampler) {
    loop {
        let is_confirmed = sampler.confirm().await;
        next_period(if is_confirmed { CONFIRM_PERIOD } else { SAMPLE_PERIOD }).await;
    }
}

/// Samples the revision when it changes, and saves the new samples.
async fn sample(sampler: &RevisionSampler, member: &NodeHandle, mut file: TimesFile) {
    let mut poller = member.view_changes.poller(SAMPLE_PERIOD);
    loop {
        // Confirmations are saved too.
        tokio::select! {
            () = poller.next(false) => {}
            () = next_period(CONFIRM_PERIOD) => {}
        }
        let Some(update) = sampler.observe().take_update() else { continue };
        member.log_barrier.passed().await;

        let saving = tokio::task::spawn_blocking(move || (file.save(&update), file));
        let Ok((saved, returned)) = saving.await else { return };
        file = returned;

        if let Err(error) = saved {
            log::warn!("failed to save the times of revisions", "error" => error.to_string());
            for _ in 0..RETRY_SAMPLES {
                sleep(SAMPLE_PERIOD).await;
                sampler.observe().forget_saved();
            }
        }
    }
}
