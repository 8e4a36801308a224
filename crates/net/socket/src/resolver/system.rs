//! Asks the C library. Its calls block and cannot be canceled, so each runs on a thread that
//! nothing joins. A runtime would wait for its blocking pool when it shuts down.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};

use tokio::sync::{Semaphore, oneshot};

/// The maximum number of concurrent calls, including those whose caller has left.
const THREADS_MAX: usize = 64;
static THREADS: Semaphore = Semaphore::const_new(THREADS_MAX);

/// Returns the addresses of `host` with port 0, or nothing after any error.
pub(super) async fn addresses(host: &str) -> Vec<SocketAddr> {
    let host = host.to_owned();
    detached(move || (host, 0).to_socket_addrs().into_iter().flatten().collect()).await
}

/// Returns one name of `address`, or nothing after any error.
pub(super) async fn names(address: IpAddr) -> Vec<String> {
    detached(move || dns_lookup::lookup_addr(&address).into_iter().collect()).await
}

async fn detached<T: Send + 'static>(call: impl FnOnce() -> Vec<T> + Send + 'static) -> Vec<T> {
    let permit = THREADS.acquire().await;
    let (sender, receiver) = oneshot::channel();
    let run = move || {
        sender.send(call()).ok();
        drop(permit);
    };

    // A failure drops the sender.
    drop(std::thread::Builder::new().name("lookup".to_owned()).spawn(run));
    receiver.await.unwrap_or_default()
}
