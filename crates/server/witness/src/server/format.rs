//! The file of one record.
//!
//! | bytes | content |
//! |---|---|
//! | 8 | `QUOINWIT` |
//! | 4 | the format version, 1, little-endian |
//! | 0 to 4,096 | the value |
//! | 32 | SHA-256 of the record's name, a zero byte and all preceding bytes |
//!
//! The digest is both the checksum and the record's version. Different contents therefore never
//! share a version, and no counter has to survive a restart or the loss of a file. Later formats
//! must keep the first 12 bytes, the digest and the size limit, so that this code can distinguish
//! them from corruption.

use aws_lc_rs::digest::SHA256;
use bytes::Bytes;

use crate::protocol::VALUE_BYTES_MAX;

const MAGIC: &[u8; 8] = b"QUOINWIT";
const FORMAT_VERSION: u32 = 1;
const DIGEST_BYTES: usize = 32;
pub(super) const FILE_BYTES_MAX: usize =
    MAGIC.len() + size_of::<u32>() + VALUE_BYTES_MAX + DIGEST_BYTES;

/// A record's value and version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredRecord {
    pub(crate) value: Bytes,
    /// The digest in hex and in quotes.
    pub(crate) etag: String,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RecordFormatError {
    Corrupt,
    /// The file is intact, but has this unknown format version.
    Unsupported(u32),
}

/// Returns the content of the file and the record's `ETag`.
pub(crate) fn encode(name: &str, value: &[u8]) -> (Vec<u8>, String) {
    let mut file = [MAGIC, &FORMAT_VERSION.to_le_bytes()[..], value].concat();
    let digest = digest(name, &file);
    file.extend_from_slice(&digest);
    (file, etag(&digest))
}

pub(crate) fn decode(name: &str, file: &[u8]) -> Result<StoredRecord, RecordFormatError> {
    let (content, stored) = file.split_last_chunk().ok_or(RecordFormatError::Corrupt)?;
    let rest = content.strip_prefix(MAGIC).filter(|_| digest(name, content) == *stored);
    let (version, value) =
        rest.and_then(<[u8]>::split_first_chunk).ok_or(RecordFormatError::Corrupt)?;
    match u32::from_le_bytes(*version) {
        FORMAT_VERSION => {
            Ok(StoredRecord { value: Bytes::copy_from_slice(value), etag: etag(stored) })
        }
        other => Err(RecordFormatError::Unsupported(other)),
    }
}

fn digest(name: &str, content: &[u8]) -> [u8; DIGEST_BYTES] {
    let digest = aws_lc_rs::digest::digest(&SHA256, &[name.as_bytes(), &[0], content].concat());
    digest.as_ref().try_into().expect("a SHA-256 digest has 32 bytes")
}

fn etag(digest: &[u8; DIGEST_BYTES]) -> String {
    let hex: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("\"{hex}\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The record `name` with the value `value`. Existing data directories depend on these bytes.
    const SAMPLE: &[u8] = b"QUOINWIT\x01\0\0\0value\
        \x52\xf5\x6d\x83\x75\x2b\x35\xfa\x99\xac\xbb\x7f\xcd\x65\x38\x9b\
        \x02\x47\xe1\xcc\xbc\xf5\xb3\xb0\x2d\x21\xa1\xa1\x49\xf4\x52\x35";

    #[test]
    fn format_matches_the_sample() {
        let (file, etag) = encode("name", b"value");
        assert_eq!(file, SAMPLE);
        assert_eq!(etag, "\"52f56d83752b35fa99acbb7fcd65389b0247e1ccbcf5b3b02d21a1a149f45235\"");
        assert_eq!(decode("name", SAMPLE), Ok(StoredRecord { value: "value".into(), etag }));
    }

    #[test]
    fn flipped_bits_truncation_and_renaming_are_corruption() {
        for bit in 0..SAMPLE.len() * 8 {
            let mut file = SAMPLE.to_vec();
            file[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode("name", &file), Err(RecordFormatError::Corrupt));
            assert_eq!(decode("name", &SAMPLE[..bit / 8]), Err(RecordFormatError::Corrupt));
        }
        assert_eq!(decode("other", SAMPLE), Err(RecordFormatError::Corrupt));
    }

    #[test]
    fn later_format_is_not_corruption() {
        let content = b"QUOINWIT\x02\0\0\0value";
        let file = [&content[..], &digest("name", content)].concat();
        assert_eq!(decode("name", &file), Err(RecordFormatError::Unsupported(2)));
    }
}
