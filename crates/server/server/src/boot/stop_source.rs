//! The source of a member's shutdown request: a signal, or the application that embeds it.

use std::io;

use quoin_cli::process::{Intercepted, Signal};
use quoin_log as log;
use tokio::signal::unix::{self, SignalKind};

/// Why a member has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// The process received this signal.
    Signal(i32),
    /// The embedding application stopped the member, or its scope has failed.
    Requested,
    /// The member was removed from the cluster.
    Removed,
    /// A forced member has removed it. Its files may have the only copy of some writes.
    Superseded,
    /// The member's history is discarded in favor of another.
    Discarded,
}

/// The sender of shutdown requests to this member.
pub(super) enum StopSource {
    Signals { terminate: unix::Signal, interrupt: unix::Signal, _intercepted: [Intercepted; 2] },
    Application,
}

impl StopSource {
    /// Starts handling SIGTERM and SIGINT, unless the member is embedded.
    pub(super) fn new() -> io::Result<Self> {
        if quoin_critical_task::is_embedded() {
            return Ok(Self::Application);
        }

        let terminate = unix::signal(SignalKind::terminate())?;
        let interrupt = unix::signal(SignalKind::interrupt())?;
        crate::signals::record_stop_requests()?;
        Ok(Self::Signals {
            terminate,
            interrupt,
            _intercepted: [Signal::Terminate, Signal::Interrupt].map(Signal::intercept),
        })
    }

    /// Waits for a shutdown request. Cancel safe.
    pub(super) async fn wait(&mut self) -> StopReason {
        let Self::Signals { terminate, interrupt, .. } = self else {
            quoin_critical_task::stop_requested().await;
            return StopReason::Requested;
        };

        let (kind, name) = tokio::select! {
            _ = terminate.recv() => (SignalKind::terminate(), "terminated"),
            _ = interrupt.recv() => (SignalKind::interrupt(), "interrupt"),
        };
        log::info!("received signal; shutting down", "signal" => name);
        StopReason::Signal(kind.as_raw_value())
    }
}

/// Runs a step of startup that waits for other members, unless the application stops the member.
pub(super) async fn unless_stopped<T>(step: impl Future<Output = T>) -> io::Result<T> {
    tokio::select! {
        output = step => Ok(output),
        () = quoin_critical_task::stop_requested() => {
            Err(io::Error::new(io::ErrorKind::Interrupted, "stopped during startup"))
        }
    }
}
