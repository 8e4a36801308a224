//! The state transfer: the form of a snapshot between quoin members.
//!
//! The sender reads its state once and the receiver writes it once, straight into segments. The
//! receiver first makes a [`TransferOffer`], which names the version that it reads and the records
//! that it still has from an interrupted attempt. The sender responds with a stream of frames. All
//! integers are little-endian:
//!
//! | bytes | frame |
//! |---|---|
//! | 1 | kind |
//! | 4 | stored length n |
//! | 4 | payload length if the payload is compressed with zstd, else 0 |
//! | 4 | CRC-32C of the 9 bytes above and the stored payload, seeded with the previous frame's |
//! | n | stored payload |
//!
//! | kind | count | payload |
//! |---|---|---|
//! | 1, start | 1 | version 4, origin 16, index 8, revision 8, compact revision 8, position 12 |
//! | 2, records | any | each: tombstone flag 1, main revision 8, sub revision 4, length 4, record |
//! | 3, head | 1 or more | part of a whole-state checkpoint that has no records |
//! | 4, end | 1 | version of the state hash 4, state hash 8 |
//!
//! The records are those after the position, in revision order. The position is a main and a sub
//! revision, and is zero unless the stream resumes. An offer is the version (4), followed by origin
//! (16), index (8), compact revision (8) and position (12) if the receiver can resume.
//!
//! Reading order: `resume` (when an attempt may continue another), `frame`, `send`, `incoming` (the
//! receiver's files) and `receive`.

mod frame;
mod incoming;
mod receive;
mod resume;
mod send;
#[cfg(test)]
mod tests;

pub use receive::TransferReceiver;
pub use resume::{ResumePoint, TransferOffer, TransferOrigin};
pub use send::{TRANSFER_BATCH_BYTES, TransferStream};

/// Version of the stream. It also fixes the checkpoint version of the head, so that a member never
/// receives a head that it cannot read.
const VERSION: u32 = 2;
