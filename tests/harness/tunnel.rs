//! A TLS tunnel for plaintext test clients: forwards each TCP connection over TLS with a client
//! certificate, using one `openssl s_client` process per connection.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::process::{Child, Command, Stdio};

use crate::relay::listen;

/// The target and TLS settings of a tunnel.
#[derive(Clone, Debug)]
pub struct Tunnel {
    /// The server's address: `host:port`, or the absolute path of a Unix socket.
    pub server: String,
    /// Path of the CA certificate that verifies the server.
    pub ca_file: String,
    /// Paths of the client certificate and its key.
    pub certificate: [String; 2],
    /// The ALPN protocol, e.g. `h2`.
    pub protocol: &'static str,
}

impl Tunnel {
    /// Starts a listener that runs until the test process exits. Returns its `http://` URL.
    ///
    /// # Panics
    /// If no port is available.
    pub fn open(self) -> String {
        listen("127.0.0.1:0", move |client| {
            let server = self.connect();
            std::thread::spawn(move || carry(&client, server));
        })
    }

    fn connect(&self) -> Child {
        let [certificate, key] = &self.certificate;
        let mut command = Command::new("openssl");
        command.args(["s_client", "-quiet", "-verify_quiet", "-verify_return_error"]);
        let option = if self.server.starts_with('/') { "-unix" } else { "-connect" };
        command.args([option, &self.server, "-CAfile", &self.ca_file]);
        command.args(["-cert", certificate, "-key", key, "-alpn", self.protocol]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        command.spawn().expect("openssl is installed")
    }
}

/// Copies bytes in both directions until either side closes.
fn carry(client: &TcpStream, mut server: Child) {
    let to_server = server.stdin.take().expect("stdin is piped");
    let from_server = server.stdout.take().expect("stdout is piped");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            copy(client, to_server);
            // The client closed the connection, so stop openssl.
            server.kill().and_then(|()| server.wait()).expect("a child process can be killed");
        });
        copy(from_server, client);
        client.shutdown(Shutdown::Both).unwrap_or_default();
    });
}

/// Copies and flushes each chunk as it arrives. Treats an error like EOF.
fn copy(mut from: impl Read, mut to: impl Write) {
    let mut bytes = vec![0; 1 << 16];
    while let Ok(count @ 1..) = from.read(&mut bytes) {
        if to.write_all(&bytes[..count]).and_then(|()| to.flush()).is_err() {
            return;
        }
    }
}
