//! A trial: runs quoin's store on the log of a live etcd, and compares the two.
//!
//! The trial imports one snapshot as a takeover would, and then applies the entries that etcd
//! writes to its WAL. It gets etcd's side of each comparison through the client API.
//!
//! Invariants:
//! - etcd's files are only opened for reading, and no request changes its state.
//! - The trial stops at the first difference, because all later results would depend on it.
//! - A revision is either compared or reported in a gap.
//! - A trial passes only after it has compared every key.
//! - No value is printed.
//!
//! Suggested reading order: `verdict` (the results), `launch` (how etcd was started), `preflight`,
//! `shadow` (quoin's store), `watch` (etcd's events), `events`, `keys` and `tables` (the
//! comparisons), `peers` (the other members), `callers` (permissions), `comparison` (one pass over
//! all of them).

mod callers;
mod comparison;
mod events;
mod interruption;
mod keys;
pub mod launch;
mod peers;
pub mod preflight;
mod progress;
mod record;
pub mod setup;
mod shadow;
mod tables;
pub mod verdict;
mod verdict_text;
mod watch;

use std::time::{Duration, Instant};

use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb::{AuthUserListRequest, RangeRequest};
use quoin_backup::RemoteMember;
use quoin_client::ConnectStage;

use self::comparison::Comparison;
use self::interruption::Interruption;
use self::keys::ALL_KEYS;
use self::progress::Progress;
use self::setup::Trial;
use self::verdict::Verdict;
use self::verdict_text::span;

/// The pause between two steps of a comparison that has caught up.
const STEP_PAUSE: Duration = Duration::from_millis(500);
/// The pause while the trial waits for entries or events, and the delay of a stop request.
const SHORT_PAUSE: Duration = Duration::from_millis(50);
/// The longest pause after a step that etcd has not served.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(8);
/// The time that the last comparisons may take after the trial is over, or after the last page of
/// its first pass.
const FINISH_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause before another snapshot grows from the first bound to the second, because each is a
/// load on etcd.
const SNAPSHOT_PAUSE_MIN: Duration = Duration::from_secs(1);
const SNAPSHOT_PAUSE_MAX: Duration = Duration::from_hours(1);
/// The trial fails if it cannot load its first snapshot in this many attempts.
const FIRST_SNAPSHOT_ATTEMPTS: usize = 3;

impl Trial {
    /// Runs the trial to its end, and adds its results to `verdict`.
    pub fn run(&self, verdict: &mut Verdict) {
        let started = Instant::now();
        let mut progress = Progress::new(started);
        match self.compare_through_gaps(verdict, &mut progress) {
            Ok(()) if verdict.gap_count > 0 && verdict.compared.revisions == 0 => {
                verdict.error = Some("all revisions are in gaps".to_owned());
            }
            Ok(()) if verdict.compared.key_passes == 0 => {
                let compared = verdict.compared.keys;
                let all = verdict.needs.unwrap_or_default().keys;
                verdict.error = Some(format!("only {compared} of {all} keys were compared"));
            }
            Ok(()) => {}
            Err(Interruption::Differs(differences)) => verdict.differences = differences,
            Err(
                Interruption::Unavailable(reason)
                | Interruption::LogLost(reason)
                | Interruption::Failed(reason),
            ) => verdict.error = Some(reason),
        }

        verdict.seconds = started.elapsed().as_secs();
        // The trial's own files are gone, so they no longer count against the free space.
        if let Some(needs) = verdict.needs {
            verdict.preflight.check_free_space(preflight::free_bytes(&self.dir.snap()), needs);
        }
    }

    /// Runs one comparison after another, each from a new snapshot.
    fn compare_through_gaps(
        &self,
        verdict: &mut Verdict,
        progress: &mut Progress,
    ) -> Result<(), Interruption> {
        self.check_connection()?;
        self.check_access()?;
        let status = self.member.status()?;
        verdict.member.id = format!("{:x}", status.header.unwrap_or_default().member_id);
        verdict.member.version = status.version;

        let mut pause = SNAPSHOT_PAUSE_MIN;
        for attempt in 1.. {
            let began = Instant::now();
            let reason = match self.compare(verdict, progress) {
                Err(Interruption::Unavailable(reason) | Interruption::LogLost(reason)) => reason,
                ended => return ended,
            };
            let has_started = verdict.compared.snapshots > 0;
            if !has_started && (attempt == FIRST_SNAPSHOT_ATTEMPTS || self.is_over()) {
                return Err(Interruption::Failed(reason));
            }
            if has_started {
                verdict.open_gap(&reason);
            }

            if began.elapsed() > SNAPSHOT_PAUSE_MAX {
                pause = SNAPSHOT_PAUSE_MIN;
            }
            progress.say(&format!("{reason}; a new snapshot follows in {}", span(pause)));
            self.sleep(pause);
            pause = SNAPSHOT_PAUSE_MAX.min(pause * 4);
            if self.is_over() {
                // The two may differ by now.
                return Err(Interruption::Failed(reason));
            }
        }
        Ok(())
    }

    /// Fails with the cause if the first connection does. A request would report only a timeout.
    fn check_connection(&self) -> Result<(), Interruption> {
        let RemoteMember { endpoint, client, runtime, .. } = &self.member;
        let Err(failure) = runtime.block_on(client.connected()) else { return Ok(()) };
        let is_tls = self.options.tls.is_some() && failure.stage != ConnectStage::Dial;
        let flags = if is_tls { "--cacert, --cert and --key" } else { "--endpoint" };
        Err(Interruption::Failed(format!("{endpoint}: {failure}; check {flags}")))
    }

    /// Fails with the remedy if the member is a learner, or denies the trial's user.
    fn check_access(&self) -> Result<(), Interruption> {
        let RemoteMember { endpoint, client, runtime, .. } = &self.member;
        let probe = async {
            if self.options.credentials.is_some() {
                client.authenticate().await?;
                return client.auth(AuthUserListRequest {}).await.map(drop);
            }
            // This adds no log entry. etcd checks the permission first, and then reads no key.
            let all = RangeRequest {
                key: ALL_KEYS.into(),
                range_end: ALL_KEYS.into(),
                ..Default::default()
            };
            client.range(RangeRequest { revision: i64::MAX, ..all }).await.map(drop)
        };

        let Err(quoin_client::Error::Server(error)) = runtime.block_on(probe) else {
            return Ok(());
        };
        let remedy = match error {
            EtcdError::NotSupportedForLearner => "run the trial on a voter, or promote this member",
            EtcdError::UserEmpty
            | EtcdError::UserNotFound
            | EtcdError::PermissionDenied
            | EtcdError::AuthFailed => {
                "pass --user and --password-file of a user with the root role"
            }
            _ => return Ok(()),
        };
        Err(Interruption::Failed(format!("{endpoint}: {}; {remedy}", error.message())))
    }

    /// Fails if etcd rejects the password. Each further attempt would cost it a hash.
    fn check_login(&self) -> Result<(), Interruption> {
        match self.member.runtime.block_on(self.member.client.authenticate()) {
            Err(error @ quoin_client::Error::Server(EtcdError::AuthFailed)) => {
                Err(Interruption::Failed(error.to_string()))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Loads a snapshot, and compares until the trial is over.
    fn compare(&self, verdict: &mut Verdict, progress: &mut Progress) -> Result<(), Interruption> {
        progress.say("loading a snapshot");
        let mut comparison = Comparison::start(self, verdict)?;
        progress.say(&format!("comparing after revision {}", verdict.last_revision));

        let mut retry_pause = STEP_PAUSE;
        while !self.is_over() {
            match comparison.step(verdict) {
                Ok(is_caught_up) => {
                    retry_pause = STEP_PAUSE;
                    progress.report(verdict, "");
                    self.sleep(if is_caught_up { STEP_PAUSE } else { SHORT_PAUSE });
                }
                Err(Interruption::Unavailable(reason)) => {
                    progress.report(verdict, &format!("; waiting: {reason}"));
                    self.check_login()?;
                    self.sleep(retry_pause);
                    retry_pause = RETRY_PAUSE_MAX.min(retry_pause * 2);
                }
                Err(ended) => return Err(ended),
            }
        }
        self.finish(&mut comparison, verdict, progress)
    }

    /// Compares what etcd has done up to now, and completes the first pass over the keys.
    fn finish(
        &self,
        comparison: &mut Comparison<'_>,
        verdict: &mut Verdict,
        progress: &mut Progress,
    ) -> Result<(), Interruption> {
        let mut deadline = Instant::now() + FINISH_TIMEOUT;
        let mut reason = "etcd's WAL or watch stream has not delivered its last writes".to_owned();
        let mut is_last_round = false;
        while Instant::now() < deadline {
            let keys_before = verdict.compared.keys;
            let stepped = comparison.step(verdict);
            let needs_pass = verdict.compared.key_passes == 0
                && !verdict.preflight.has_error()
                && !self.is_stopped();
            let is_done = is_last_round && !needs_pass && comparison.is_last_round_done(verdict);

            match stepped {
                // An earlier round would compare a state that lacks etcd's last entries.
                Ok(true) if !is_last_round => {
                    comparison.begin_last_round();
                    is_last_round = true;
                }
                Ok(_) if is_done => return Ok(()),
                Ok(_) => {}
                Err(Interruption::Unavailable(cause)) => {
                    reason = cause;
                    std::thread::sleep(STEP_PAUSE);
                }
                Err(ended) => return Err(ended),
            }

            if needs_pass && verdict.compared.keys > keys_before {
                deadline = Instant::now() + FINISH_TIMEOUT;
            }
            if needs_pass && comparison.has_used_last_pages() {
                progress.report(verdict, "; continuing until all keys are compared");
                std::thread::sleep(STEP_PAUSE);
            } else {
                std::thread::sleep(SHORT_PAUSE);
            }
        }
        Err(Interruption::Unavailable(reason))
    }

    /// Sleeps for `pause`, or until the trial is over.
    fn sleep(&self, pause: Duration) {
        let end = Instant::now() + pause;
        while Instant::now() < end && !self.is_over() {
            std::thread::sleep(SHORT_PAUSE);
        }
    }
}
