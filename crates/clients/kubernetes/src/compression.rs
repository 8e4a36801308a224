//! The frame in which Kubernetes 1.38 stores a value with `--storage-compression-config`:
//!
//! | bytes | content |
//! |---|---|
//! | `\0k8s` | magic prefix |
//! | 1 | algorithm: 0 for none, 1 for DEFLATE |
//! | 4 | the CRC-32C of all other bytes, little-endian |
//! | varint | with DEFLATE, the length of the plain value |
//! | the rest | the value |
//!
//! Nothing writes a frame, because the API server reads plain values with any configuration.

use std::borrow::Cow;
use std::io::Read as _;

use flate2::bufread::DeflateDecoder;
use prost::encoding::decode_varint;

use crate::UnreadableValue;

pub(crate) const MAGIC: &[u8] = b"\0k8s";
const STORED: u8 = 0;
const DEFLATE: u8 = 1;

/// A limit for [`decompress`] that admits every value that Kubernetes compresses.
pub const PLAIN_BYTES_MAX: usize = 2 << 20;

/// Returns the plain form of a value that Kubernetes has compressed, and any other value as it is.
///
/// # Errors
/// Fails if the frame is malformed, has an unknown algorithm, or expands beyond `bytes_max`.
pub fn decompress(value: &[u8], bytes_max: usize) -> Result<Cow<'_, [u8]>, UnreadableValue> {
    let Some(frame) = value.strip_prefix(MAGIC) else { return Ok(Cow::Borrowed(value)) };
    let (&[algorithm, checksum @ ..], body) =
        frame.split_first_chunk::<5>().ok_or_else(|| malformed("is truncated"))?;

    let of_head = crc32c::crc32c(&value[..=MAGIC.len()]);
    let is_intact = crc32c::crc32c_append(of_head, body) == u32::from_le_bytes(checksum);
    match algorithm {
        STORED | DEFLATE if !is_intact => Err(malformed("has a wrong checksum")),
        STORED => Ok(Cow::Borrowed(body)),
        DEFLATE => inflate(body, bytes_max).map(Cow::Owned),
        _ => Err(UnreadableValue::Compressed(format!("with the unknown algorithm {algorithm}"))),
    }
}

fn inflate(mut body: &[u8], bytes_max: usize) -> Result<Vec<u8>, UnreadableValue> {
    let length = decode_varint(&mut body).map_err(|_| malformed("has no length"))?;
    if length > bytes_max as u64 {
        return Err(UnreadableValue::Compressed(format!("from {length} bytes, which is too many")));
    }

    // One more byte reveals a stream that is longer than it claims.
    let mut stream = DeflateDecoder::new(body).take(length.saturating_add(1));
    let mut plain = Vec::new();
    match stream.read_to_end(&mut plain) {
        Ok(read) if read as u64 == length => Ok(plain),
        Ok(_) | Err(_) => Err(malformed("does not expand to its length")),
    }
}

fn malformed(reason: &str) -> UnreadableValue {
    UnreadableValue::Malformed(format!("its compressed form {reason}"))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use flate2::Compression;
    use flate2::bufread::DeflateEncoder;
    use prost::encoding::encode_varint;

    use super::*;
    use crate::{Editable, difference, last_writer, open};

    const OBJECT: &[u8] =
        br#"{"apiVersion":"v1","kind":"K","metadata":{"managedFields":[{"manager":"m"}]},"n":1}"#;

    fn frame(algorithm: u8, body: &[u8]) -> Vec<u8> {
        let checksum = crc32c::crc32c(&[MAGIC, &[algorithm], body].concat());
        [MAGIC, &[algorithm], &checksum.to_le_bytes(), body].concat()
    }

    fn deflated(plain: &[u8], length: usize) -> Vec<u8> {
        let mut body = Vec::new();
        encode_varint(length as u64, &mut body);
        DeflateEncoder::new(plain, Compression::fast()).read_to_end(&mut body).unwrap();
        frame(DEFLATE, &body)
    }

    #[test]
    fn compressed_object_is_compared_and_edited_like_a_plain_one() {
        for value in [deflated(OBJECT, OBJECT.len()), frame(STORED, OBJECT)] {
            assert_eq!(decompress(&value, OBJECT.len()).unwrap(), OBJECT);
            assert_eq!(difference(Some(OBJECT), Some(&value)), "");
            assert_eq!(last_writer(&value).as_deref(), Some("m"));

            let shown = Editable::new("k", &value).unwrap();
            let text = String::from_utf8(shown.text.clone()).unwrap();
            assert_eq!(shown.value(&value, format!("{text}# same\n").into()), Ok(None));
            let edited = shown.value(&value, text.replace(": 1", ": 2").into());
            assert!(edited.unwrap().unwrap().ends_with(br#""n":2}"#));
        }
    }

    #[test]
    fn unreadable_frames_name_the_reason() {
        let mut corrupt = deflated(OBJECT, OBJECT.len());
        corrupt[12] ^= 1;
        for (value, reason) in [
            (corrupt, "wrong checksum"),
            (MAGIC.to_vec(), "is truncated"),
            (frame(7, OBJECT), "unknown algorithm 7"),
            (frame(DEFLATE, b""), "has no length"),
            (deflated(OBJECT, 10), "does not expand"),
            (deflated(OBJECT, 100), "does not expand"),
            (deflated(&[0; 101], 101), "too many"),
        ] {
            let error = decompress(&value, 100).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    /// The console's size limit applies to the stored value, for a client without a login.
    #[test]
    fn open_expands_nothing() {
        let error = open(&deflated(OBJECT, OBJECT.len())).unwrap_err();
        assert_matches!(error, UnreadableValue::Compressed(_), "{error}");
    }
}
