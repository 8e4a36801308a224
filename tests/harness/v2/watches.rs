//! Opens the same v2 watches on two servers and checks that they deliver the same events in the
//! same order.
//!
//! Each watch has its own connection, which is read only when the caller asks for a comparison. A
//! server then has [`wait::DEADLINE`] to catch up with the other.

use std::time::Instant;

use crate::http::{Connection, Framing, RESPONSE_TIMEOUT, Request, Response};
use crate::v2::compare::{Judge, compare_events};
use crate::wait;

/// Maximum number of open watches. The oldest is closed when this is exceeded.
const MAX_PAIRS: usize = 16;

/// One watch request, open on both servers.
#[derive(Debug)]
struct Pair {
    request: Request,
    reference: Waiting,
    subject: Waiting,
}

/// A streaming watch response from one server.
#[derive(Debug)]
struct Waiting {
    connection: Connection,
    /// Bytes received but not yet compared.
    body: Vec<u8>,
    /// Set when the response is complete or the connection is closed, to a label for which it was.
    end_reason: Option<&'static str>,
}

impl Waiting {
    fn poll(&mut self) -> Result<(), String> {
        if self.end_reason.is_some() {
            return Ok(());
        }
        let open = self.connection.poll()?;
        if self.connection.take_chunks(&mut self.body)? {
            self.end_reason = Some("complete");
        } else if !open {
            self.end_reason = Some("cut off");
        }
        Ok(())
    }

    fn events(&self) -> usize {
        self.body.iter().filter(|&&byte| byte == b'\n').count()
    }

    /// Removes and returns the complete event lines.
    fn take_events(&mut self) -> Vec<String> {
        let end = self.body.iter().rposition(|&byte| byte == b'\n').map_or(0, |last| last + 1);
        let text: Vec<u8> = self.body.drain(..end).collect();
        String::from_utf8_lossy(&text).lines().map(str::to_owned).collect()
    }
}

/// The watches that are open on both servers.
#[derive(Debug)]
pub struct Watches {
    reference: String,
    subject: String,
    pairs: Vec<Pair>,
    /// Number of events compared so far.
    pub events: usize,
}

impl Watches {
    /// Creates an empty set of watches for the servers at these URLs.
    pub fn new(reference: &str, subject: &str) -> Self {
        let (reference, subject) = (reference.to_owned(), subject.to_owned());
        Self { reference, subject, pairs: Vec::new(), events: 0 }
    }

    /// Sends a watch request to both servers and compares the response heads. Returns the
    /// reference's response if it is not a stream.
    ///
    /// # Errors
    /// Describes the difference.
    pub fn open(
        &mut self,
        request: &Request,
        judge: &mut Judge,
    ) -> Result<Option<Response>, String> {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let mut one = Connection::new(&self.reference);
        let mut two = Connection::new(&self.subject);
        let expected = one.open(request, deadline).map_err(|text| format!("reference: {text}"))?;
        let found = two.open(request, deadline).map_err(|text| format!("subject: {text}"))?;
        if expected.framing != Framing::Chunked || found.framing != Framing::Chunked {
            let body = one.read_body(&expected, deadline)?;
            let expected = Response { head: expected, body };
            let body = two.read_body(&found, deadline)?;
            judge.compare(request, &expected, &Response { head: found, body })?;
            return Ok(Some(expected));
        }
        judge.compare_heads(&expected, &found)?;
        let [reference, subject] =
            [one, two].map(|connection| Waiting { connection, body: Vec::new(), end_reason: None });
        self.pairs.push(Pair { request: request.clone(), reference, subject });
        if self.pairs.len() > MAX_PAIRS {
            self.settle()?;
            if self.pairs.len() > MAX_PAIRS {
                self.pairs.remove(0);
            }
        }
        Ok(None)
    }

    /// Waits until both servers have delivered the same number of events to each watch, and
    /// compares them. Drops the completed watches.
    ///
    /// # Errors
    /// Describes the difference and the request.
    pub fn settle(&mut self) -> Result<(), String> {
        for pair in &mut self.pairs {
            let events = settle(pair).map_err(|text| format!("{:?}: {text}", pair.request));
            self.events += events?;
        }
        self.pairs.retain(|pair| pair.reference.end_reason.is_none());
        Ok(())
    }

    /// Closes all watches.
    pub fn clear(&mut self) {
        self.pairs.clear();
    }

    /// Returns the number of open watches.
    pub fn len(&self) -> usize {
        self.pairs.len()
    }

    /// Returns whether no watch is open.
    pub fn is_empty(&self) -> bool {
        self.pairs.is_empty()
    }
}

fn settle(pair: &mut Pair) -> Result<usize, String> {
    wait::try_until_ok("both watches have the same events", || {
        pair.reference.poll().map_err(|text| format!("reference: {text}"))?;
        pair.subject.poll().map_err(|text| format!("subject: {text}"))?;
        let Pair { reference, subject, .. } = &*pair;
        if reference.events() == subject.events() && reference.end_reason == subject.end_reason {
            return Ok(());
        }
        Err(format!("\n{reference:?}\n{subject:?}"))
    })?;
    let (expected, found) = (pair.reference.take_events(), pair.subject.take_events());
    for (expected, found) in expected.iter().zip(&found) {
        // Ignore node order: a quorum read returns a listing immediately, even with `wait=true`.
        compare_events(expected, found, false)
            .map_err(|text| format!("{text}\nreference: {expected}\nsubject:   {found}"))?;
    }
    Ok(expected.len())
}
