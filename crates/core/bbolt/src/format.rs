//! Constants, page headers and meta pages of the bbolt format.

/// Page size in bytes, the same as etcd's on Linux.
pub const PAGE_BYTES: usize = 4096;
/// bbolt's maximum key length in bytes.
pub const KEY_BYTES_MAX: usize = 32768;
/// bbolt's maximum value length in bytes.
pub const VALUE_BYTES_MAX: usize = (1 << 31) - 2;

/// Bounds on the page size that the reader accepts.
pub(crate) const PAGE_BYTES_MIN: usize = 512;
pub(crate) const PAGE_BYTES_MAX: usize = 1 << 16;

/// Size of a page header.
pub(crate) const HEADER_BYTES: usize = 16;
/// Size of a leaf or branch element.
pub(crate) const ELEMENT_BYTES: usize = 16;
/// Size of a bucket header, which is the entire value of a bucket that is not inline.
pub(crate) const BUCKET_BYTES: usize = 16;
/// Size of the meta structure, excluding the page header.
pub(crate) const META_BYTES: usize = 64;
/// Number of meta pages at the start of the file.
pub(crate) const META_PAGES: u64 = 2;

pub(crate) const FLAG_BRANCH: u16 = 0x01;
pub(crate) const FLAG_LEAF: u16 = 0x02;
pub(crate) const FLAG_META: u16 = 0x04;
/// Flag on a leaf element whose value is a bucket.
pub(crate) const ELEMENT_IS_BUCKET: u32 = 0x01;

const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;
/// Length of the checksummed prefix of a meta.
const CHECKED_BYTES: usize = META_BYTES - 8;
/// The freelist page number that means the file stores no freelist.
const NO_FREE_LIST: u64 = u64::MAX;

/// Reads a little-endian `u16` at `offset`, or returns `None` if out of bounds.
pub(crate) fn u16_at(bytes: &[u8], offset: usize) -> Option<u16> {
    Some(u16::from_le_bytes(*bytes.get(offset..)?.first_chunk()?))
}

/// Reads a little-endian `u32` at `offset`, or returns `None` if out of bounds.
pub(crate) fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(offset..)?.first_chunk()?))
}

/// Reads a little-endian `u64` at `offset`, or returns `None` if out of bounds.
pub(crate) fn u64_at(bytes: &[u8], offset: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(offset..)?.first_chunk()?))
}

/// The header of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PageHeader {
    pub(crate) page: u64,
    pub(crate) flags: u16,
    pub(crate) count: u16,
    pub(crate) overflow: u32,
}

impl PageHeader {
    pub(crate) fn read(bytes: &[u8]) -> Option<Self> {
        Some(Self {
            page: u64_at(bytes, 0)?,
            flags: u16_at(bytes, 8)?,
            count: u16_at(bytes, 10)?,
            overflow: u32_at(bytes, 12)?,
        })
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.page.to_le_bytes());
        out.extend_from_slice(&self.flags.to_le_bytes());
        out.extend_from_slice(&self.count.to_le_bytes());
        out.extend_from_slice(&self.overflow.to_le_bytes());
    }
}

/// The decoded contents of a meta page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) page_bytes: u32,
    /// Root page of the root bucket.
    pub(crate) root: u64,
    pub(crate) pages: u64,
    pub(crate) transaction: u64,
}

impl Meta {
    /// Decodes and validates a meta. The error describes the failed check.
    pub(crate) fn read(bytes: &[u8]) -> Result<Self, &'static str> {
        let bytes: &[u8; META_BYTES] = bytes.first_chunk().ok_or("the file is too short")?;
        let word = |offset| u32_at(bytes, offset).ok_or("the file is too short");
        let long = |offset| u64_at(bytes, offset).ok_or("the file is too short");

        if word(0)? != MAGIC {
            return Err("the magic number is wrong");
        }
        if word(4)? != VERSION {
            return Err("the version is unknown");
        }
        // Verify the checksum before using the remaining fields. The magic number and version are
        // checked earlier because they give a more specific error for other file types.
        if long(CHECKED_BYTES)? != fnv1a(&bytes[..CHECKED_BYTES]) {
            return Err("the checksum is wrong");
        }

        let page_bytes = word(8)?;
        let in_range = (PAGE_BYTES_MIN..=PAGE_BYTES_MAX).contains(&(page_bytes as usize));
        if !in_range || !page_bytes.is_power_of_two() {
            return Err("the page size is invalid");
        }

        Ok(Self { page_bytes, root: long(16)?, pages: long(40)?, transaction: long(48)? })
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let start = out.len();
        for word in [MAGIC, VERSION, self.page_bytes, 0] {
            out.extend_from_slice(&word.to_le_bytes());
        }
        // When the freelist is absent, bbolt rebuilds it on open.
        for long in [self.root, 0, NO_FREE_LIST, self.pages, self.transaction] {
            out.extend_from_slice(&long.to_le_bytes());
        }
        let checksum = fnv1a(&out[start..]);
        out.extend_from_slice(&checksum.to_le_bytes());
    }
}

/// The 64-bit FNV-1a hash.
pub(crate) fn fnv1a(bytes: &[u8]) -> u64 {
    const BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;
    bytes.iter().fold(BASIS, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(PRIME))
}
