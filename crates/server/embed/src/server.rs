//! The handle of a running server, and the thread that runs its member.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use quoin_config::Config;
use quoin_critical_task::{AbortOnPanic, Scope};
use quoin_log::Logger;
use quoin_server::boot::{self, BootError, Progress, StopReason, Storage};
use tempfile::TempDir;
use tokio::sync::watch;

use crate::Error;

/// A running server. Dropping it stops the server like [`Server::stop`], but discards the result.
#[derive(Debug)]
#[must_use = "dropping the server stops it"]
pub struct Server {
    scope: Scope,
    status: Arc<Status>,
    client_urls: Vec<String>,
    peer_urls: Vec<String>,
    data_dir: Option<PathBuf>,
    is_persistent: bool,
    temporary: Option<TempDir>,
}

// A test may use the handle inside `catch_unwind`. No caller's code runs while a lock is held, so
// its panic cannot leave the state inconsistent.
impl UnwindSafe for Server {}
impl RefUnwindSafe for Server {}

/// What the member's main thread reports to the handle.
#[derive(Debug, Default)]
struct Status {
    state: Mutex<State>,
    changed: Condvar,
    /// Wakes the tasks in [`Server::stopped`].
    has_stopped: watch::Sender<bool>,
}

#[derive(Debug, Default)]
struct State {
    /// The advertised client and peer URLs, once the ports are bound.
    urls: Option<(Vec<String>, Vec<String>)>,
    is_ready: bool,
    is_stop_requested: bool,
    /// The result of the member, once it has stopped.
    result: Option<Result<(), Error>>,
}

impl Status {
    fn report(&self, progress: Progress) {
        match progress {
            Progress::Listening { client_urls, peer_urls } => {
                self.state.lock().urls = Some((client_urls, peer_urls));
            }
            Progress::Ready => self.state.lock().is_ready = true,
        }
        self.changed.notify_all();
    }

    /// Blocks until `is_done` holds, the member stops, or `timeout` elapses.
    fn wait(&self, timeout: Duration, is_done: fn(&State) -> bool) -> MutexGuard<'_, State> {
        let is_pending = |state: &mut State| state.result.is_none() && !is_done(state);
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, is_pending, timeout);
        state
    }
}

/// Closes the scope and publishes the result when the main thread exits, even by a panic.
struct Completion {
    scope: Scope,
    status: Arc<Status>,
    stopped: Option<Result<StopReason, BootError>>,
}

impl Drop for Completion {
    fn drop(&mut self) {
        self.scope.close();
        let mut state = self.status.state.lock();
        state.result = Some(match (self.scope.failure(), self.stopped.take()) {
            (Some(reason), _) => Err(Error::Failed(reason)),
            (
                None,
                Some(Ok(StopReason::Removed | StopReason::Superseded | StopReason::Discarded)),
            ) => Err(Error::Removed),
            (None, Some(Err(BootError::System(error))))
                if state.is_stop_requested && error.kind() == std::io::ErrorKind::Interrupted =>
            {
                Ok(())
            }
            (None, Some(Err(error))) => Err(Error::Start(error.to_string())),
            (None, Some(Ok(StopReason::Requested | StopReason::Signal(_))) | None) => Ok(()),
        });
        self.status.changed.notify_all();
        self.status.has_stopped.send_replace(true);
    }
}

impl Server {
    /// Starts the member's main thread, and waits until its ports are bound.
    pub(crate) fn spawn(
        config: Config,
        logger: Logger,
        storage: Storage,
        temporary: Option<TempDir>,
    ) -> Result<Self, Error> {
        let scope = Scope::new(logger);
        let status = Arc::<Status>::default();
        let mut completion =
            Completion { scope: scope.clone(), status: Arc::clone(&status), stopped: None };

        let is_on_disk = !matches!(storage, Storage::Memory(_));
        let mut server = Self {
            scope,
            status,
            client_urls: Vec::new(),
            peer_urls: Vec::new(),
            data_dir: is_on_disk.then(|| PathBuf::from(&config.data_dir)),
            is_persistent: matches!(storage, Storage::Persistent),
            temporary,
        };

        let run = move || {
            let completion = &mut completion;
            let _fail = AbortOnPanic;
            let stopped = boot::run_with(config, &storage, &|step| completion.status.report(step));
            completion.stopped = Some(stopped);
        };
        server.scope.spawn("quoin", run).map_err(|error| Error::Start(error.to_string()))?;

        let mut state = server.status.wait(Duration::MAX, |state| state.urls.is_some());
        state.result.clone().transpose()?;
        let (client_urls, peer_urls) = state.urls.take().unwrap_or_default();
        drop(state);

        server.client_urls = client_urls;
        server.peer_urls = peer_urls;
        Ok(server)
    }

    /// Returns the first advertised client URL, such as `http://127.0.0.1:41237`.
    pub fn endpoint(&self) -> &str {
        self.client_urls.first().map_or("", String::as_str)
    }

    /// Returns the advertised client URLs.
    pub fn client_urls(&self) -> &[String] {
        &self.client_urls
    }

    /// Returns the advertised peer URLs.
    pub fn peer_urls(&self) -> &[String] {
        &self.peer_urls
    }

    /// Returns the data directory, or `None` if the data is in memory.
    pub fn data_dir(&self) -> Option<&Path> {
        self.data_dir.as_deref()
    }

    /// Blocks until the server serves clients.
    ///
    /// # Errors
    /// Fails if the server has stopped, or after `timeout`. It keeps running after a timeout.
    pub fn wait_until_ready(&self, timeout: Duration) -> Result<(), Error> {
        let state = self.status.wait(timeout, |state| state.is_ready);
        state.result.clone().transpose()?;
        if state.is_ready { Ok(()) } else { Err(Error::NotReady(timeout)) }
    }

    /// Completes when the server has stopped by itself, and returns the reason. Works with any
    /// async runtime, and is cancel safe. Drop the server before you start it again.
    pub async fn stopped(&self) -> Error {
        self.status.has_stopped.subscribe().wait_for(|has_stopped| *has_stopped).await.ok();
        match self.result() {
            Err(error) => error,
            // Only `stop` and `drop` produce this result, and both need exclusive access.
            Ok(()) => std::future::pending().await,
        }
    }

    /// Stops the server, and blocks until its threads have finished and its files are closed.
    ///
    /// A server with a data directory shuts down like `etcd`: it completes the writes in flight,
    /// gives clients a second or two to disconnect, and transfers leadership. A server in memory or
    /// in a temporary directory stops at once, and its data is deleted.
    ///
    /// # Errors
    /// Returns the reason if the server had already failed or was removed, or if it fails now.
    pub fn stop(mut self) -> Result<(), Error> {
        self.shut_down();
        self.result()
    }

    fn result(&self) -> Result<(), Error> {
        self.status.state.lock().result.clone().unwrap_or(Ok(()))
    }

    fn shut_down(&mut self) {
        self.status.state.lock().is_stop_requested = true;
        if self.is_persistent {
            self.scope.request_stop()
        } else {
            self.scope.close()
        }
        self.scope.wait();
        self.temporary = None;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.shut_down();
    }
}

#[cfg(test)]
mod tests {
    use quoin_client::Client;
    use quoin_vfs::MemFs;

    use super::*;
    use crate::Builder;

    /// `etcd` exits in this case. The write must not be acknowledged, whichever sync fails.
    #[tokio::test]
    async fn failed_sync_stops_the_server_and_spares_the_process() {
        let (fs, other) = (MemFs::new(), Builder::in_memory().start().unwrap());
        let server = Builder::in_memory().spawn_in(fs.clone()).unwrap();
        server.wait_until_ready(Duration::from_secs(60)).unwrap();
        let client = Client::connect_to([server.endpoint()]).unwrap().kv();
        client.put("kept", "1").await.unwrap();
        fs.stop_after(fs.ops());
        assert!(client.put("lost", "1").await.is_err());
        let error = server.stopped().await;
        assert!(error.to_string().contains("failed to save the Raft log"), "{error}");
        let address = server.endpoint().trim_start_matches("http://").to_owned();
        assert_eq!(server.stop(), Err(error));
        assert!(std::net::TcpStream::connect(address).is_err());
        Client::connect_to([other.endpoint()]).unwrap().kv().put("key", "1").await.unwrap();

        let crashed = fs.crash(quoin_vfs::CrashMode::KeepSynced);
        let server = Builder::in_memory().spawn_in(crashed).unwrap();
        server.wait_until_ready(Duration::from_secs(60)).unwrap();
        let client = Client::connect_to([server.endpoint()]).unwrap().kv();
        assert!(client.get("kept").await.unwrap().is_some());
        assert!(client.get("lost").await.unwrap().is_none());
    }
}
