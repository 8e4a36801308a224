//! Record framing: an 8-byte length word before the record, and padding to a multiple of 8 after
//! it.
//!
//! Frames are 8-byte aligned, so a length word never crosses a sector boundary and cannot be torn.

/// The size of a length word, and the alignment of frames.
pub(crate) const WORD: usize = 8;

/// Maximum record size. A larger length on disk indicates corruption.
pub(crate) const MAX_RECORD: u64 = 512 * 1024 * 1024;

const LENGTH_MASK: u64 = (1 << 56) - 1;
const PADDED: u64 = 1 << 63;

/// The record and padding lengths encoded in a frame's length word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameSize {
    pub(crate) record: u64,
    pub(crate) padding: u64,
}

impl FrameSize {
    /// Returns the frame size for a record of `record` bytes, padded to a multiple of 8.
    pub(crate) fn of_record(record: u64) -> Self {
        Self { record, padding: record.wrapping_neg() % WORD as u64 }
    }

    /// Encodes etcd's length word: the record length, with the padding length in the top byte.
    pub(crate) fn to_word(self) -> u64 {
        // etcd only reads the padding length if the highest bit is set.
        if self.padding == 0 { self.record } else { self.record | PADDED | self.padding << 56 }
    }

    /// Decodes a length word. Returns `None` if no writer would produce it.
    pub(crate) fn from_word(word: u64) -> Option<Self> {
        // No checksum covers the word, so require the exact canonical encoding.
        let size = Self::of_record(word & LENGTH_MASK);
        if size.record > 0 && size.to_word() == word { Some(size) } else { None }
    }

    /// Returns the number of bytes after the length word.
    pub(crate) fn body(self) -> u64 {
        self.record + self.padding
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn length_words_match_etcd() {
        let words = [(4, 0x8400_0000_0000_0004), (31, 0x8100_0000_0000_001f), (24, 24)];
        for (record, word) in words {
            let size = FrameSize::of_record(record);
            assert_eq!(size.to_word(), word);
            assert_eq!(size.body() % 8, 0);
            assert_eq!(FrameSize::from_word(word), Some(size));
        }
    }

    #[test]
    fn bit_flip_in_the_top_byte_is_detected() {
        for record in 1..100 {
            let word = FrameSize::of_record(record).to_word();
            for bit in 56..64 {
                assert_eq!(FrameSize::from_word(word ^ 1 << bit), None, "{record} {bit}");
            }
        }
        assert_eq!(FrameSize::from_word(0), None);
        assert_eq!(FrameSize::from_word(PADDED), None);
    }
}
