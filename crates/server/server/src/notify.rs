//! Sends systemd's readiness, stopping and watchdog notifications (`sd_notify`).
//!
//! `NOTIFY_SOCKET` names a datagram socket, either by path or, with a leading `@`, in the abstract
//! namespace. `WATCHDOG_USEC` is the watchdog timeout, and `WATCHDOG_PID` is the process to which
//! it applies.
//!
//! Invariants:
//! - Without a service manager, nothing is sent and nothing fails.
//! - A manager that does not read blocks a notification for at most [`SEND_TIMEOUT`].
//! - Watchdog pings are sent only while the consensus thread keeps ticking.
//!
//! See `contrib/systemd` for the unit file.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::time::Duration;

use quoin_gocompat::system_error;
use quoin_log as log;
use quoin_runtime::NodeHandle;
use tokio::time::Instant;

/// How long sending a notification may block.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of pings per watchdog timeout, as systemd recommends.
const PINGS_PER_TIMEOUT: u32 = 2;

const READY: &str = "READY=1";
const STOPPING: &str = "STOPPING=1";
const ALIVE: &str = "WATCHDOG=1";

/// The notification socket and watchdog timeout of the service manager, if there is one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServiceManager {
    socket: Option<OsString>,
    watchdog: Option<Duration>,
}

impl ServiceManager {
    /// Reads the service manager's settings from the environment.
    pub(crate) fn from_env() -> Self {
        Self::new(|name| std::env::var_os(name), std::process::id())
    }

    fn new(variable: impl Fn(&str) -> Option<OsString>, own_id: u32) -> Self {
        let text = |name| Some(variable(name)?.to_str()?.to_owned());
        let is_for_this_process = match text("WATCHDOG_PID") {
            Some(id) => id.parse() == Ok(own_id),
            None => true,
        };
        let watchdog_us = text("WATCHDOG_USEC").and_then(|time| time.parse().ok());
        let socket = variable("NOTIFY_SOCKET").filter(|socket| !socket.is_empty());
        Self {
            watchdog: watchdog_us
                .filter(|time| *time > 0 && is_for_this_process && socket.is_some())
                .map(Duration::from_micros),
            socket,
        }
    }

    /// Notifies the manager that this member is ready to serve clients.
    pub(crate) fn ready(&self) {
        log::info!("notifying init daemon");
        match self.send(READY) {
            Ok(()) => log::info!("successfully notified init daemon"),
            Err(error) => {
                log::error!("failed to notify systemd for readiness", "error" => error);
            }
        }
    }

    /// Notifies the manager that this member is shutting down.
    pub(crate) fn stopping(&self) {
        if let Err(error) = self.send(STOPPING) {
            log::warn!("failed to notify systemd of the shutdown", "error" => error);
        }
    }

    /// Sends watchdog pings for as long as the process runs, if the watchdog is enabled.
    pub(crate) async fn run_watchdog(self, member: Arc<NodeHandle>) {
        let Some(allowed) = self.watchdog else { return };
        let mut pings = tokio::time::interval(allowed / PINGS_PER_TIMEOUT);
        let mut last_ticks = member.ticks();
        let mut last_progress = Instant::now();
        let mut has_failed = false;
        loop {
            pings.tick().await;
            let ticks = member.ticks();
            if ticks != last_ticks {
                (last_ticks, last_progress) = (ticks, Instant::now());
            }
            // Allow a full timeout without progress, because a tick can be as long as the ping
            // interval.
            if last_progress.elapsed() > allowed {
                continue;
            }
            let sent = self.send(ALIVE);
            if let (Err(error), false) = (&sent, has_failed) {
                log::warn!("failed to ping the systemd watchdog", "error" => error.clone());
            }
            has_failed = sent.is_err();
        }
    }

    /// Sends a notification, or does nothing if there is no socket. Errors use Go's wording.
    fn send(&self, notice: &str) -> Result<(), String> {
        let Some(name) = &self.socket else { return Ok(()) };
        let sent = address(name).and_then(|address| {
            let socket = UnixDatagram::unbound()?;
            socket.set_write_timeout(Some(SEND_TIMEOUT))?;
            socket.send_to_addr(notice.as_bytes(), &address)
        });
        sent.map(drop).map_err(|error| {
            let (name, reason) = (name.to_string_lossy(), system_error(&error));
            format!("dial unixgram {name}: connect: {reason}")
        })
    }
}

fn address(name: &OsStr) -> io::Result<SocketAddr> {
    match name.as_bytes() {
        [b'@', abstract_name @ ..] => quoin_platform::abstract_socket_address(abstract_name),
        _ => SocketAddr::from_pathname(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manager(variables: &[(&str, &str)]) -> ServiceManager {
        let value = |name: &str| variables.iter().find(|(known, _)| *known == name);
        ServiceManager::new(|name| value(name).map(|(_, value)| OsString::from(value)), 7)
    }

    #[test]
    fn watchdog_applies_only_to_the_named_process() {
        let watched = |variables: &[(&str, &str)]| {
            let socket = [("NOTIFY_SOCKET", "/run/notify")];
            manager(&[socket.as_slice(), variables].concat()).watchdog
        };
        let second = Some(Duration::from_secs(1));
        assert_eq!(watched(&[]), None);
        assert_eq!(watched(&[("WATCHDOG_USEC", "1000000")]), second);
        assert_eq!(watched(&[("WATCHDOG_USEC", "1000000"), ("WATCHDOG_PID", "7")]), second);
        assert_eq!(watched(&[("WATCHDOG_USEC", "1000000"), ("WATCHDOG_PID", "8")]), None);
        for time in ["0", "", "x", "-1"] {
            assert_eq!(watched(&[("WATCHDOG_USEC", time)]), None, "{time:?}");
        }
        assert_eq!(manager(&[("WATCHDOG_USEC", "1000000")]).watchdog, None);
    }

    #[test]
    fn send_without_a_manager_is_a_no_op() {
        assert_eq!(manager(&[]).send(READY), Ok(()));
        assert_eq!(manager(&[("NOTIFY_SOCKET", "")]).send(READY), Ok(()));
        assert_eq!(
            manager(&[("NOTIFY_SOCKET", "/nowhere/notify")]).send(READY),
            Err("dial unixgram /nowhere/notify: connect: no such file or directory".to_owned())
        );
    }
}
