//! A load generator that keeps far more RPCs in flight than a member can serve.
//!
//! Every RPC carries the same bytes and is written as fast as the member reads, so the client uses
//! little CPU compared with the member.

use std::io::Write as _;
use std::net::Shutdown;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::frames::{
    ACK, DATA, END_STREAM, Frame, HEADERS, PING, RST_STREAM, RawConnection, SETTINGS,
    WINDOW_UPDATE, framed,
};

/// Number of RPCs sent in one write.
const BATCH: u32 = 64;
const TIMEOUT: Duration = Duration::from_mins(10);
/// How often a writer thread checks the stop flag.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A set of connections that send RPCs continuously until dropped.
#[derive(Debug)]
pub struct Flood {
    stop: Arc<AtomicBool>,
    completed: Arc<AtomicU64>,
    threads: Vec<JoinHandle<()>>,
}

/// Flow-control state shared by a connection's reader and writer threads. Only the writer writes to
/// the socket, so that frames never interleave.
#[derive(Debug, Default)]
struct FlowControl {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    in_flight: u32,
    window_bytes: i64,
    /// Control frames (ACKs and window updates) that the reader queued for the writer.
    replies: Vec<u8>,
    is_over: bool,
}

/// The writer's next write: pending control frames, and possibly a batch of RPCs.
struct Turn {
    replies: Vec<u8>,
    has_batch: bool,
}

impl Flood {
    /// Opens `connections` connections that each call `path` with `message` repeatedly, keeping up
    /// to `in_flight` RPCs in flight.
    ///
    /// # Panics
    /// If a connection cannot be opened.
    pub fn start(url: &str, connections: u32, in_flight: u32, path: &str, message: &[u8]) -> Self {
        let (stop, completed) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let message: Arc<[u8]> = framed(message).into();
        let mut threads = Vec::new();
        for _ in 0..connections {
            let mut writer = RawConnection::open(url);
            let reader = RawConnection { stream: writer.stream.try_clone().expect("a socket") };
            let window_bytes = 65_535;
            let state = State { window_bytes, ..State::default() };
            let room = Arc::new(FlowControl { state: Mutex::new(state), changed: Condvar::new() });
            let (other, counted) = (Arc::clone(&room), Arc::clone(&completed));
            threads.push(std::thread::spawn(move || read(reader, &other, &counted)));
            let (path, message, stop) = (path.to_owned(), Arc::clone(&message), Arc::clone(&stop));
            threads.push(std::thread::spawn(move || {
                let mut stream = 1;
                while !stop.load(Ordering::Relaxed)
                    && let Some(mut turn) = room.next(in_flight, message.len())
                {
                    if turn.has_batch {
                        turn.replies.extend(batch(&mut stream, &path, &message));
                    }
                    if writer.stream.write_all(&turn.replies).is_err() {
                        break;
                    }
                }
                // Shutting down the socket stops the reader thread.
                writer.stream.shutdown(Shutdown::Both).ok();
            }));
        }
        Self { stop, completed, threads }
    }

    /// Returns the number of completed RPCs, including failed ones.
    pub fn completed(&self) -> u64 {
        self.completed.load(Ordering::Relaxed)
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().ok();
        }
    }
}

impl FlowControl {
    /// Waits until there is something to write, or for at most `STOP_POLL_INTERVAL`. Returns `None`
    /// once the connection is closed.
    fn next(&self, in_flight: u32, message_bytes: usize) -> Option<Turn> {
        let bytes = i64::from(BATCH) * i64::try_from(message_bytes).expect("a short message");
        let has_room =
            |state: &State| state.in_flight + BATCH <= in_flight && state.window_bytes >= bytes;
        let is_idle =
            |state: &mut State| !state.is_over && state.replies.is_empty() && !has_room(state);
        let state = self.state.lock().expect("the mutex is not poisoned");
        let waited = self.changed.wait_timeout_while(state, STOP_POLL_INTERVAL, is_idle);
        let mut state = waited.expect("the mutex is not poisoned").0;
        let has_batch = has_room(&state);
        if has_batch {
            state.in_flight += BATCH;
            state.window_bytes -= bytes;
        }
        let replies = std::mem::take(&mut state.replies);
        (!state.is_over).then_some(Turn { replies, has_batch })
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock().expect("the mutex is not poisoned"));
        self.changed.notify_one();
    }
}

/// Encodes the next `BATCH` RPCs and advances the stream ID.
fn batch(stream: &mut u32, path: &str, message: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for _ in 0..BATCH {
        bytes.extend(Frame::call(*stream, path).bytes());
        bytes.extend(Frame { flags: END_STREAM, ..Frame::new(DATA, *stream, message) }.bytes());
        *stream += 2;
    }
    bytes
}

/// Reads frames until the connection closes, counting completed RPCs and replenishing the
/// flow-control window.
fn read(mut from: RawConnection, room: &FlowControl, completed: &AtomicU64) {
    let mut taken_bytes = 0;
    while let Ok(Some(frame)) = from.next(TIMEOUT) {
        let is_end = matches!(frame.kind, HEADERS | DATA) && frame.flags & END_STREAM != 0;
        let reply = match frame.kind {
            _ if is_end || frame.kind == RST_STREAM => {
                completed.fetch_add(1, Ordering::Relaxed);
                room.change(|state| state.in_flight = state.in_flight.saturating_sub(1));
                None
            }
            DATA => {
                taken_bytes += u32::try_from(frame.payload.len()).expect("a frame is small");
                (taken_bytes > 16_000).then(|| {
                    let bytes = std::mem::take(&mut taken_bytes).to_be_bytes();
                    Frame::new(WINDOW_UPDATE, 0, &bytes)
                })
            }
            WINDOW_UPDATE if frame.stream == 0 => {
                let more = frame.payload.first_chunk::<4>().map_or(0, |it| u32::from_be_bytes(*it));
                room.change(|state| state.window_bytes += i64::from(more));
                None
            }
            SETTINGS if frame.flags & ACK == 0 => {
                Some(Frame { flags: ACK, ..Frame::new(SETTINGS, 0, &[]) })
            }
            PING if frame.flags & ACK == 0 => Some(Frame { flags: ACK, ..frame }),
            _ => None,
        };
        if let Some(reply) = reply {
            room.change(|state| state.replies.extend(reply.bytes()));
        }
    }
    room.change(|state| state.is_over = true);
}
