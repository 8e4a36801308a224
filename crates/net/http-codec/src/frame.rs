//! HTTP/2 framing (RFC 9113, section 4): the 9-byte frame header and the fixed-format payloads.
//!
//! | bytes | content |
//! |---|---|
//! | 0..3 | payload length, big endian |
//! | 3 | type |
//! | 4 | flags |
//! | 5..9 | stream ID, big endian, highest bit reserved |

use std::collections::BTreeSet;

use crate::ProtocolError;

/// Size of a frame header.
pub const HEADER_LEN: usize = 9;
/// The client connection preface.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Initial flow control window of a connection, and of a stream unless SETTINGS changes it.
pub const DEFAULT_WINDOW: u32 = 65_535;
/// The maximum window size and the maximum stream ID.
pub const MAX_31_BIT: u32 = 0x7fff_ffff;
/// Maximum frame payload size unless SETTINGS raises it.
pub const DEFAULT_MAX_FRAME: u32 = 16_384;

/// Flag on HEADERS and DATA: this is the sender's last frame on the stream.
pub const END_STREAM: u8 = 0x1;
/// Flag on SETTINGS and PING: this frame acknowledges the peer's.
pub const ACK: u8 = 0x1;
/// Flag on HEADERS and CONTINUATION: the header block is complete.
pub const END_HEADERS: u8 = 0x4;
/// Flag on HEADERS and DATA: the payload is padded.
pub const PADDED: u8 = 0x8;
/// Flag on HEADERS: the payload starts with priority fields.
pub const PRIORITY: u8 = 0x20;

/// The type of an HTTP/2 frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameType {
    /// A chunk of a request or response body.
    Data,
    /// A header block, or its first fragment.
    Headers,
    /// A stream priority hint. Deprecated and ignored.
    Priority,
    /// Aborts a stream (RST_STREAM).
    ResetStream,
    /// The sender's connection parameters.
    Settings,
    /// Announces a server push. Not supported.
    PushPromise,
    /// A liveness probe that the peer must echo.
    Ping,
    /// The sender accepts no new streams.
    GoAway,
    /// Increases a flow control window.
    WindowUpdate,
    /// A further fragment of a header block.
    Continuation,
    /// An extension frame type, which must be ignored.
    Unknown(u8),
}

const KINDS: [FrameType; 10] = [
    FrameType::Data,
    FrameType::Headers,
    FrameType::Priority,
    FrameType::ResetStream,
    FrameType::Settings,
    FrameType::PushPromise,
    FrameType::Ping,
    FrameType::GoAway,
    FrameType::WindowUpdate,
    FrameType::Continuation,
];

impl FrameType {
    fn from_byte(byte: u8) -> Self {
        KINDS.get(usize::from(byte)).copied().unwrap_or(Self::Unknown(byte))
    }

    fn to_byte(self) -> u8 {
        match self {
            Self::Data => 0,
            Self::Headers => 1,
            Self::Priority => 2,
            Self::ResetStream => 3,
            Self::Settings => 4,
            Self::PushPromise => 5,
            Self::Ping => 6,
            Self::GoAway => 7,
            Self::WindowUpdate => 8,
            Self::Continuation => 9,
            Self::Unknown(byte) => byte,
        }
    }
}

/// The 9-byte header of an HTTP/2 frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    /// Payload length in bytes; 24 bits on the wire.
    pub length: u32,
    /// The frame type.
    pub kind: FrameType,
    /// Flags, whose meaning depends on the frame type.
    pub flags: u8,
    /// The stream ID, or zero for connection-level frames.
    pub stream: u32,
}

impl FrameHeader {
    /// Parses a header from the front of `bytes`. Returns `None` if `bytes` is too short.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; HEADER_LEN] = bytes.first_chunk()?;
        let [l0, l1, l2, kind, flags, s0, s1, s2, s3] = *bytes;
        Some(Self {
            length: u32::from_be_bytes([0, l0, l1, l2]),
            kind: FrameType::from_byte(kind),
            flags,
            stream: u32::from_be_bytes([s0, s1, s2, s3]) & MAX_31_BIT,
        })
    }

    /// Appends the header to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        let [_, l0, l1, l2] = self.length.to_be_bytes();
        let [s0, s1, s2, s3] = self.stream.to_be_bytes();
        out.extend_from_slice(&[l0, l1, l2, self.kind.to_byte(), self.flags, s0, s1, s2, s3]);
    }

    /// Returns whether `flag` is set.
    pub fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

/// Returns the streams that the complete frames in `input` reset. `input` starts with a frame.
pub fn reset_streams(mut input: &[u8]) -> BTreeSet<u32> {
    let mut streams = BTreeSet::new();
    while let Some(header) = FrameHeader::parse(input) {
        let Some(rest) = input.get(HEADER_LEN + header.length as usize..) else { break };
        if header.kind == FrameType::ResetStream {
            streams.insert(header.stream);
        }
        input = rest;
    }
    streams
}

/// Appends a frame to `out`.
pub fn write_frame(out: &mut Vec<u8>, kind: FrameType, flags: u8, stream: u32, payload: &[u8]) {
    let length = u32::try_from(payload.len()).expect("callers split at the agreed frame size");
    FrameHeader { length, kind, flags, stream }.write(out);
    out.extend_from_slice(payload);
}

/// Appends a WINDOW_UPDATE for a stream, or for the connection if `stream` is zero.
pub fn write_window_update(out: &mut Vec<u8>, stream: u32, increment: u32) {
    write_frame(out, FrameType::WindowUpdate, 0, stream, &increment.to_be_bytes());
}

/// Appends a SETTINGS frame with these (identifier, value) pairs.
pub fn write_settings(out: &mut Vec<u8>, settings: &[(u16, u32)]) {
    let mut payload = Vec::with_capacity(settings.len() * 6);
    for (identifier, value) in settings {
        payload.extend_from_slice(&identifier.to_be_bytes());
        payload.extend_from_slice(&value.to_be_bytes());
    }
    write_frame(out, FrameType::Settings, 0, 0, &payload);
}

/// Returns the (identifier, value) pairs of a SETTINGS payload.
pub fn settings(payload: &[u8]) -> Result<impl Iterator<Item = (u16, u32)>, ProtocolError> {
    let (pairs, []) = payload.as_chunks::<6>() else {
        return Err(ProtocolError("SETTINGS with an invalid length"));
    };
    let pair = |&[i0, i1, v0, v1, v2, v3]: &[u8; 6]| {
        (u16::from_be_bytes([i0, i1]), u32::from_be_bytes([v0, v1, v2, v3]))
    };
    Ok(pairs.iter().map(pair))
}

/// Parses a payload that consists of a single `u32`: a window increment or an error code.
pub fn number(payload: &[u8]) -> Result<u32, ProtocolError> {
    let bytes = payload.try_into().map_err(|_| ProtocolError("invalid payload length"))?;
    Ok(u32::from_be_bytes(bytes))
}

/// Strips the padding and priority fields from a HEADERS or DATA payload.
pub fn content<'a>(header: &FrameHeader, payload: &'a [u8]) -> Result<&'a [u8], ProtocolError> {
    let broken = ProtocolError("payload shorter than its padding");
    let mut rest = payload;
    let mut padding = 0;
    if header.has(PADDED) {
        let (length, after) = rest.split_first().ok_or(broken)?;
        padding = usize::from(*length);
        rest = after;
    }
    if header.kind == FrameType::Headers && header.has(PRIORITY) {
        rest = rest.get(5..).ok_or(broken)?;
    }
    let end = rest.len().checked_sub(padding).ok_or(broken)?;
    Ok(&rest[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_headers_round_trip() {
        for byte in 0..=255 {
            let kind = FrameType::from_byte(byte);
            assert_eq!(kind.to_byte(), byte);
            let header = FrameHeader { length: 0x01_02_03, kind, flags: 5, stream: MAX_31_BIT };
            let mut bytes = Vec::new();
            header.write(&mut bytes);
            assert_eq!(bytes.len(), HEADER_LEN);
            assert_eq!(FrameHeader::parse(&bytes), Some(header));
            assert_eq!(FrameHeader::parse(&bytes[..8]), None);
        }
    }

    #[test]
    fn frame_layout_matches_rfc() {
        let mut bytes = Vec::new();
        write_window_update(&mut bytes, 3, 0x1_0000);
        assert_eq!(bytes, [0, 0, 4, 8, 0, 0, 0, 0, 3, 0, 1, 0, 0]);
    }

    #[test]
    fn reserved_stream_id_bit_is_ignored() {
        let header = FrameHeader::parse(&[0, 0, 0, 0, 1, 0x80, 0, 0, 1]).unwrap();
        assert_eq!((header.stream, header.has(END_STREAM)), (1, true));
    }

    #[test]
    fn settings_round_trip() {
        let mut bytes = Vec::new();
        write_settings(&mut bytes, &[(3, 100), (4, MAX_31_BIT)]);
        let read: Vec<(u16, u32)> = settings(&bytes[HEADER_LEN..]).unwrap().collect();
        assert_eq!(read, [(3, 100), (4, MAX_31_BIT)]);
        assert!(settings(&bytes[HEADER_LEN + 1..]).is_err());
    }

    #[test]
    fn padding_and_priority_are_stripped() {
        let header = |kind, flags| FrameHeader { length: 0, kind, flags, stream: 1 };
        let data = header(FrameType::Data, PADDED);
        assert_eq!(content(&data, &[2, b'a', 0, 0]), Ok(&b"a"[..]));
        assert_eq!(content(&data, &[3, 0, 0, 0]), Ok(&b""[..]));
        assert!(content(&data, &[4, 0, 0, 0]).is_err());
        assert!(content(&data, &[]).is_err());
        let headers = header(FrameType::Headers, PADDED | PRIORITY);
        assert_eq!(content(&headers, &[1, 0, 0, 0, 0, 9, b'a', b'b', 0]), Ok(&b"ab"[..]));
        assert!(content(&headers, &[0, 0, 0]).is_err());
    }
}
