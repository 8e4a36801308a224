//! Sends systemd's readiness, status, stopping and watchdog notifications (`sd_notify`).
//!
//! `NOTIFY_SOCKET` names a datagram socket, either by path or, with a leading `@`, in the abstract
//! namespace. `WATCHDOG_USEC` is the watchdog timeout, and `WATCHDOG_PID` is the process to which
//! it applies.
//!
//! Invariants:
//! - Without a service manager, nothing is sent and nothing fails.
//! - A manager that does not read blocks a notification for at most [`SEND_TIMEOUT`].
//! - While a member serves, watchdog pings are sent only if its consensus thread and its main event
//!   loop run. They are also sent before and after, because the watchdog stays armed while the
//!   process restarts itself and waits for its peers.
//!
//! See `contrib/systemd` for the unit file.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use quoin_critical_task::spawn_thread;
use quoin_gocompat::{one_line, system_error};
use quoin_log as log;
use quoin_runtime::NodeHandle;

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

/// Pings the service manager until it is dropped.
#[derive(Debug)]
pub(crate) struct Watchdog {
    /// When the member last made progress, or `None` while it does not serve.
    progress: Sender<Option<Instant>>,
    timeout: Option<Duration>,
}

/// The line of `systemctl status` that reports why a member is not ready. Dropping it clears the
/// line.
#[derive(Debug)]
pub(crate) struct StatusLine {
    manager: ServiceManager,
    shown: String,
}

/// A notification was not sent. The message has Go's wording.
#[derive(Debug, thiserror::Error)]
#[error("dial unixgram {}: connect: {}", .socket.to_string_lossy(), system_error(.source))]
struct NotifyError {
    socket: OsString,
    source: io::Error,
}

impl StatusLine {
    pub(crate) fn from_env() -> Self {
        Self { manager: ServiceManager::from_env(), shown: String::new() }
    }

    /// Shows `text`. The log has the same facts, so a failure is ignored.
    pub(crate) fn show(&mut self, text: &str) {
        if text != self.shown {
            self.manager.send(&format!("STATUS={}", one_line(text.as_bytes()))).ok();
            text.clone_into(&mut self.shown);
        }
    }
}

impl Drop for StatusLine {
    fn drop(&mut self) {
        self.show("");
    }
}

impl Watchdog {
    /// Makes the pings depend on the progress of `member`, and of the caller's event loop, until
    /// [`Self::release`] is called.
    pub(crate) async fn watch(&self, member: &NodeHandle) -> ! {
        let Some(timeout) = self.timeout else { std::future::pending().await };

        let mut last_ticks = None;
        loop {
            let ticks = member.ticks();
            if last_ticks.replace(ticks) != Some(ticks) {
                self.progress.send(Some(Instant::now())).ok();
            }
            member.wake();
            tokio::time::sleep(timeout / PINGS_PER_TIMEOUT).await;
        }
    }

    /// Resumes the unconditional pings, for shutdown.
    pub(crate) fn release(&self) {
        self.progress.send(None).ok();
    }
}

impl ServiceManager {
    /// Reads the service manager's settings from the environment. An embedded member has none.
    pub(crate) fn from_env() -> Self {
        if quoin_critical_task::is_embedded() {
            return Self::default();
        }
        Self::new(|name| std::env::var_os(name), std::process::id())
    }

    fn new(variable: impl Fn(&str) -> Option<OsString>, own_id: u32) -> Self {
        let text = |name| Some(variable(name)?.to_str()?.to_owned());
        let is_for_this_process = match text("WATCHDOG_PID") {
            Some(id) => id.parse() == Ok(own_id),
            None => true,
        };
        let socket = variable("NOTIFY_SOCKET").filter(|socket| !socket.is_empty());

        let watchdog_us = text("WATCHDOG_USEC").and_then(|time| time.parse().ok()).unwrap_or(0);
        let has_watchdog = watchdog_us > 0 && is_for_this_process && socket.is_some();
        Self { socket, watchdog: has_watchdog.then(|| Duration::from_micros(watchdog_us)) }
    }

    /// Notifies the manager that this member is ready to serve clients.
    pub(crate) fn ready(&self) {
        log::info!("notifying init daemon");
        match self.send(READY) {
            Ok(()) => log::info!("successfully notified init daemon"),
            Err(error) => {
                log::error!("failed to notify systemd for readiness", "error" => error.to_string());
            }
        }
    }

    /// Notifies the manager that this member is shutting down.
    pub(crate) fn stopping(&self) {
        if let Err(error) = self.send(STOPPING) {
            log::warn!("failed to notify systemd of the shutdown", "error" => error.to_string());
        }
    }

    /// Starts sending watchdog pings, if the watchdog is enabled.
    pub(crate) fn start_watchdog(&self) -> io::Result<Watchdog> {
        let (sender, changes) = mpsc::channel();
        if let Some(allowed) = self.watchdog {
            let manager = self.clone();
            spawn_thread("watchdog", move || manager.ping(allowed, &changes))?;
        }
        Ok(Watchdog { progress: sender, timeout: self.watchdog })
    }

    /// Pings while the member makes progress, until the [`Watchdog`] is dropped.
    fn ping(&self, allowed: Duration, changes: &Receiver<Option<Instant>>) {
        let mut last_progress: Option<Instant> = None;
        let mut has_failed = false;
        loop {
            // Allow a full timeout without progress, because a tick can be as long as the ping
            // interval.
            if last_progress.is_none_or(|at| at.elapsed() <= allowed) {
                let sent = self.send(ALIVE);
                if !has_failed && let Err(error) = &sent {
                    log::warn!("failed to ping the systemd watchdog",
                        "error" => error.to_string());
                }
                has_failed = sent.is_err();
            }

            match changes.recv_timeout(allowed / PINGS_PER_TIMEOUT) {
                Ok(progress) => last_progress = progress,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Sends a notification, or does nothing if there is no socket.
    fn send(&self, notice: &str) -> Result<(), NotifyError> {
        let Some(name) = &self.socket else { return Ok(()) };
        send_to(name, notice).map_err(|source| NotifyError { socket: name.clone(), source })
    }
}

fn send_to(name: &OsStr, notice: &str) -> io::Result<()> {
    let address = address(name)?;
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;
    socket.send_to_addr(notice.as_bytes(), &address)?;
    Ok(())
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
        assert!(manager(&[]).send(READY).is_ok());
        assert!(manager(&[("NOTIFY_SOCKET", "")]).send(READY).is_ok());
        assert_eq!(
            manager(&[("NOTIFY_SOCKET", "/nowhere/notify")]).send(READY).unwrap_err().to_string(),
            "dial unixgram /nowhere/notify: connect: no such file or directory"
        );
    }
}
