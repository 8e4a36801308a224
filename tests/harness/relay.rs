//! A TCP proxy that can delay responses, and lose them after the request was delivered.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::time::{Duration, Instant};

/// Controls a proxy, which runs until the test process exits.
#[derive(Clone, Debug, Default)]
pub struct TcpRelay(Arc<Mutex<RelayFaults>>);

#[derive(Debug, Default)]
struct RelayFaults {
    delay: Duration,
    reset_every: u64,
    responses: u64,
    connections: u64,
}

impl TcpRelay {
    /// Forwards the connections to `address` to `target`. Both are `host:port`.
    ///
    /// # Panics
    /// If the address is in use.
    pub fn start(address: &str, target: String) -> Self {
        let relay = Self::default();
        let shared = relay.clone();
        listen(address, move |near| {
            shared.faults().connections += 1;
            let Ok(far) = TcpStream::connect(&target) else { return };
            Self::default().carry(&near, &far);
            shared.carry(&far, &near);
        });
        relay
    }

    /// Returns the number of connections that were accepted.
    pub fn connections(&self) -> u64 {
        self.faults().connections
    }

    /// Delays everything that the target sends, without limiting its rate.
    pub fn set_delay(&self, delay: Duration) {
        self.faults().delay = delay;
    }

    /// Closes the connection in place of every `count`th write of the target. 0 stops that.
    pub fn reset_every(&self, count: u64) {
        self.faults().reset_every = count;
    }

    fn carry(&self, from: &TcpStream, to: &TcpStream) {
        let [mut from, mut to] = [from, to].map(|it| it.try_clone().expect("a free descriptor"));
        to.set_nodelay(true).ok();
        let (queue, queued) = mpsc::sync_channel(1024);

        let relay = self.clone();
        std::thread::spawn(move || {
            let mut bytes = vec![0; 1 << 16];
            while let Ok(count @ 1..) = from.read(&mut bytes)
                && let Some(due) = relay.delivery_time()
                && queue.send((due, bytes[..count].to_vec())).is_ok()
            {}
        });
        std::thread::spawn(move || {
            for (due, bytes) in queued {
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
                if to.write_all(&bytes).is_err() {
                    break;
                }
            }
            to.shutdown(Shutdown::Both).ok();
        });
    }

    fn delivery_time(&self) -> Option<Instant> {
        let mut faults = self.faults();
        faults.responses += 1;
        let is_lost = faults.responses.is_multiple_of(faults.reset_every);
        (!is_lost).then(|| Instant::now() + faults.delay)
    }

    fn faults(&self) -> MutexGuard<'_, RelayFaults> {
        self.0.lock().expect("no thread has panicked")
    }
}

/// Passes each connection to `address` to `accept`, until the test process exits. Returns the URL.
///
/// # Panics
/// If the address is in use.
pub fn listen(address: &str, accept: impl FnMut(TcpStream) + Send + 'static) -> String {
    let listener = TcpListener::bind(address).expect("the address is free");
    let url = format!("http://{}", listener.local_addr().expect("the listener has an address"));
    std::thread::spawn(move || listener.incoming().flatten().for_each(accept));
    url
}
