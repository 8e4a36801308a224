//! Reports on a running trial.

use std::time::{Duration, Instant};

use quoin_cli::output;
use quoin_gocompat::escape_controls;

use crate::verdict::Verdict;
use crate::verdict_text::{self, span};

/// Progress is printed this often at first, and then at doubling intervals.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_secs(2);
const PROGRESS_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Prints the trial's progress to standard error.
pub(crate) struct Progress {
    started: Instant,
    reported: Instant,
    interval: Duration,
}

impl Progress {
    pub(crate) fn new(started: Instant) -> Self {
        Self { started, reported: started, interval: PROGRESS_INTERVAL_MIN }
    }

    /// Prints the counts and `remark`, if that is due.
    pub(crate) fn report(&mut self, verdict: &Verdict, remark: &str) {
        if self.reported.elapsed() < self.interval {
            return;
        }
        self.reported = Instant::now();
        self.interval = PROGRESS_INTERVAL_MAX.min(self.interval * 2);
        self.say(&format!("{}{remark}", verdict_text::progress(verdict)));
    }

    pub(crate) fn say(&self, text: &str) {
        let elapsed = span(self.started.elapsed());
        output::eprint(&format!("{elapsed}: {}\n", escape_controls(text.as_bytes())));
    }
}
