//! The socket at which a service manager receives a member's notifications.

use std::os::unix::net::UnixDatagram;
use std::path::Path;

use crate::server::Launch;
use crate::wait;

/// The receiving end of `NOTIFY_SOCKET`.
#[derive(Debug)]
pub struct ManagerSocket {
    path: String,
    socket: UnixDatagram,
}

impl ManagerSocket {
    /// Creates a socket in `dir`.
    ///
    /// # Panics
    /// If `dir` already has one.
    pub fn new(dir: &Path) -> Self {
        let path = dir.join("notify.sock").display().to_string();
        let socket = UnixDatagram::bind(&path).expect("the path is free");
        socket.set_read_timeout(Some(wait::DEADLINE)).expect("a nonzero timeout");
        Self { path, socket }
    }

    /// Makes a process notify this socket.
    pub fn attach(&self, launch: Launch) -> Launch {
        launch.env("NOTIFY_SOCKET", &self.path)
    }

    /// Receives notifications until one contains `text`, and returns all of them.
    ///
    /// # Panics
    /// If none arrives in time.
    pub fn wait_for(&self, text: &str) -> Vec<String> {
        let mut notices = Vec::new();
        wait::until(text, || {
            let mut bytes = [0; 1024];
            let length =
                self.socket.recv(&mut bytes).unwrap_or_else(|it| panic!("{notices:?}: {it}"));
            let notice = String::from_utf8_lossy(&bytes[..length]).into_owned();
            let is_found = notice.contains(text);
            notices.push(notice);
            is_found
        });
        notices
    }
}
