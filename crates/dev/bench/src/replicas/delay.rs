//! A TCP proxy on the loopback interface that delays everything that the target sends.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

const READ_BYTES: usize = 64 << 10;
/// Maximum number of delayed reads per direction. Beyond it, TCP applies backpressure.
const QUEUED_READS_MAX: usize = 4096;

/// Starts a proxy to `target` and returns its address. It runs until the process exits.
pub(super) fn start(target: SocketAddr, delay: Duration) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            // Closing the client's connection reports that the target is not listening.
            drop(connect(client, target, delay));
        }
    });
    Ok(address)
}

fn connect(client: TcpStream, target: SocketAddr, delay: Duration) -> io::Result<()> {
    let server = TcpStream::connect(target)?;
    forward(client.try_clone()?, server.try_clone()?, Duration::ZERO)?;
    forward(server, client, delay)
}

fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, receiver) = mpsc::sync_channel(QUEUED_READS_MAX);
    thread::spawn(move || {
        let mut buffer = vec![0; READ_BYTES];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            if sender.send((Instant::now() + delay, buffer[..count].to_vec())).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || {
        let written = receiver.iter().try_for_each(|(due, bytes)| {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&bytes)
        });
        drop(written.and_then(|()| to.shutdown(Shutdown::Write)));
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_and_the_end_of_the_stream_pass_in_both_directions() {
        let target = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let proxy = start(target.local_addr().unwrap(), Duration::from_millis(5)).unwrap();
        let (client, server) = (TcpStream::connect(proxy).unwrap(), target.accept().unwrap().0);
        for (mut from, to) in [(&client, &server), (&server, &client)] {
            from.write_all(b"message").unwrap();
            from.shutdown(Shutdown::Write).unwrap();
            assert_eq!(io::read_to_string(to).unwrap(), "message");
        }
    }
}
