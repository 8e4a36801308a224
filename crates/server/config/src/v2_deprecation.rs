//! `--v2-deprecation`, as in etcd 3.5. Every stage after `not-yet` disables the v2 API. All but
//! `write-only-skip-check` also refuse to start if v2 data would become unreachable.

use quoin_gocompat::quote;
use quoin_log::{LogRecord, record};

use crate::Config;

const NOT_YET: &str = "not-yet";
const SKIP_CHECK: &str = "write-only-skip-check";
const STAGES: [&str; 5] = [NOT_YET, "write-only", SKIP_CHECK, "write-only-drop-data", "gone"];

impl Config {
    /// Sets the stage from a comma-separated list, in which the last element wins.
    pub(crate) fn set_v2_deprecation(&mut self, list: &str) -> Result<(), String> {
        for stage in list.split(',') {
            if !STAGES.contains(&stage) {
                return Err(format!("invalid value {}", quote(stage)));
            }
            stage.clone_into(&mut self.v2_deprecation);
        }
        Ok(())
    }

    /// Disables the v2 API if the stage requires it, or by default if the JSON gateway is off.
    /// Fails if the stage contradicts an explicit `--enable-v2`.
    pub(crate) fn apply_v2_deprecation(&mut self) -> Result<(), String> {
        if self.is_v2_deprecated() {
            if self.v2_is_explicit {
                let stage = &self.v2_deprecation;
                return Err(format!(
                    "--enable-v2 and --v2-deprecation={stage} are mutually exclusive"
                ));
            }
            self.enable_v2 = false;
        }
        self.enable_v2 &= self.v2_is_explicit || self.enable_grpc_gateway;
        Ok(())
    }

    /// Checks whether a member that has v2 keys, users or roles may start. Returns an optional
    /// warning to log.
    ///
    /// # Errors
    /// Fails if the stage forbids v2 data.
    pub fn check_v2_content(&self) -> Result<Option<LogRecord>, String> {
        match self.v2_deprecation.as_str() {
            SKIP_CHECK => {
                Ok(Some(record!(Warn, "v2 content is kept, but --v2-deprecation hides it")))
            }
            stage if self.is_v2_deprecated() => Err(format!(
                "detected disallowed custom content in v2store for stage --v2-deprecation={stage}"
            )),
            _ => Ok(None),
        }
    }

    fn is_v2_deprecated(&self) -> bool {
        !["", NOT_YET].contains(&self.v2_deprecation.as_str())
    }
}
