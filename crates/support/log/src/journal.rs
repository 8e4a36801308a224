//! Output to the systemd journal, with one datagram per record.
//!
//! | field | value |
//! |---|---|
//! | `MESSAGE` | the formatted log line |
//! | `PRIORITY` | the syslog priority for the level |
//! | `PACKAGE` | the directory of the source file, as in etcd |
//! | `SYSLOG_IDENTIFIER` | the program name |
//!
//! A value that contains newlines is sent with a length prefix.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use quoin_gocompat::system_error;

use super::queue::EncodedLine;
use super::record::Level;

/// The path of journald's socket.
pub(crate) const SOCKET: &str = "/run/systemd/journal/socket";
/// How long a send may block while journald's socket buffer is full.
const SEND_TIME_MAX: Duration = Duration::from_secs(1);

/// A socket for sending records to journald.
#[derive(Debug)]
pub(crate) struct Journal {
    socket: UnixDatagram,
    /// The socket path. It is resolved on every send, because journald may recreate its socket.
    path: String,
    identifier: String,
}

impl Journal {
    /// Connects to the journald socket at `path`.
    ///
    /// # Errors
    /// Returns etcd's error message if the connection fails.
    pub(crate) fn find(path: &str) -> Result<Self, String> {
        let socket = UnixDatagram::unbound().and_then(|socket| {
            socket.connect(path)?;
            socket.set_write_timeout(Some(SEND_TIME_MAX))?;
            Ok(socket)
        });
        let socket = socket.map_err(|error| {
            let reason = system_error(&error);
            format!("can't find journal (dial unixgram {path}: connect: {reason})")
        })?;
        let program = std::env::args_os().next().unwrap_or_default();
        let name = Path::new(&program).file_name().unwrap_or_default();
        Ok(Self { socket, path: path.to_owned(), identifier: name.to_string_lossy().into_owned() })
    }

    /// Sends one record.
    pub(crate) fn send(&self, record: &EncodedLine) -> io::Result<()> {
        let priority = match record.level {
            Level::Debug => 7,
            Level::Info => 6,
            Level::Warn => 4,
            Level::Error => 3,
            Level::Dpanic | Level::Panic | Level::Fatal => 2,
        };
        let caller = record.caller.to_string();
        let package = caller.split_once('/').map_or(".", |(directory, _)| directory);
        let mut datagram = Vec::with_capacity(record.text.len() + 128);
        let line = record.text.trim_end_matches('\n');
        field(&mut datagram, "MESSAGE", line);
        field(&mut datagram, "PRIORITY", &priority.to_string());
        field(&mut datagram, "PACKAGE", package);
        field(&mut datagram, "SYSLOG_IDENTIFIER", &self.identifier);
        self.socket.send_to(&datagram, &self.path).map(drop)
    }
}

fn field(datagram: &mut Vec<u8>, name: &str, value: &str) {
    datagram.extend_from_slice(name.as_bytes());
    if value.contains('\n') {
        datagram.push(b'\n');
        datagram.extend_from_slice(&(value.len() as u64).to_le_bytes());
    } else {
        datagram.push(b'=');
    }
    datagram.extend_from_slice(value.as_bytes());
    datagram.push(b'\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_is_sent_as_a_datagram_with_its_priority() {
        let dir = std::env::temp_dir().join(format!("quoin-journal-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let path = dir.join("socket");
        std::fs::remove_file(&path).ok();
        let text = path.to_str().unwrap();
        let missing = Journal::find(text).unwrap_err();
        let reason = "connect: no such file or directory)";
        assert_eq!(missing, format!("can't find journal (dial unixgram {text}: {reason}"));

        let journal = UnixDatagram::bind(&path).unwrap();
        let sent = Journal { identifier: "etcd".to_owned(), ..Journal::find(text).unwrap() };
        let crate::LogRecord { level, caller, .. } = crate::record!(Warn, "m");
        let line = |text: &str| EncodedLine { text: text.to_owned(), level, caller };
        sent.send(&line("the line\n")).unwrap();
        sent.send(&line("two\nlines\n")).unwrap();
        let mut buffer = [0; 1024];
        let mut next = || {
            let length = journal.recv(&mut buffer).unwrap();
            String::from_utf8_lossy(&buffer[..length]).into_owned()
        };
        let rest = "PRIORITY=4\nPACKAGE=log\nSYSLOG_IDENTIFIER=etcd\n";
        assert_eq!(next(), format!("MESSAGE=the line\n{rest}"));
        assert_eq!(next(), format!("MESSAGE\n\u{9}\0\0\0\0\0\0\0two\nlines\n{rest}"));

        std::fs::remove_file(&path).unwrap();
        let recreated = UnixDatagram::bind(&path).unwrap();
        recreated.set_nonblocking(true).unwrap();
        sent.send(&line("again")).unwrap();
        let length = recreated.recv(&mut buffer).unwrap();
        assert!(buffer[..length].starts_with(b"MESSAGE=again\n"));
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
