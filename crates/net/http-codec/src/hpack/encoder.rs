//! The HPACK encoder. Frequently repeated fields are sent once and then referenced by index.

use std::collections::VecDeque;

use super::{
    ENTRY_OVERHEAD, FIRST_DYNAMIC, STATIC, TABLE_BYTES, write_integer, write_literal_bytes,
};

/// Headers whose values repeat across responses. Only these enter the dynamic table, so that others
/// cannot evict them.
const REPEATED: [&[u8]; 8] = [
    b"content-type",
    b"grpc-status",
    b"grpc-encoding",
    b"grpc-accept-encoding",
    b"access-control-allow-origin",
    b"server",
    b"vary",
    b"x-etcd-cluster-id",
];
/// Maximum length of a value that is added to the dynamic table.
const INDEXED_VALUE_BYTES_MAX: usize = 128;

/// An entry of the dynamic table.
#[derive(Debug)]
struct DynamicEntry {
    name: Box<[u8]>,
    value: Box<[u8]>,
}

/// Encodes the header blocks of one connection. Blocks must be sent in the order in which they are
/// encoded.
#[derive(Debug)]
pub struct Encoder {
    /// The dynamic table, newest entry first.
    dynamic: VecDeque<DynamicEntry>,
    bytes: usize,
    max_bytes: usize,
    /// Whether the peer changed the table size, so the next block must start with a size update.
    resized: bool,
    generation: u64,
}

impl Default for Encoder {
    fn default() -> Self {
        let (dynamic, max_bytes) = (VecDeque::new(), TABLE_BYTES);
        Self { dynamic, bytes: 0, max_bytes, resized: false, generation: 0 }
    }
}

impl Encoder {
    /// Returns a counter that changes whenever the dynamic table does. An encoded block that did
    /// not change it can be resent verbatim until it changes.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Applies the peer's HEADER_TABLE_SIZE setting.
    pub fn set_table_bytes(&mut self, bytes: usize) {
        let bytes = bytes.min(TABLE_BYTES);
        if bytes != self.max_bytes {
            self.max_bytes = bytes;
            // The next block announces the new size. If the size shrinks and grows between two
            // blocks, the RFC requires announcing the minimum too. Clearing the table and
            // announcing zero first covers that.
            self.dynamic.clear();
            self.bytes = 0;
            self.resized = true;
            self.generation += 1;
        }
    }

    /// Appends the header block for `fields` to `out`.
    pub fn encode<'a>(
        &mut self,
        out: &mut Vec<u8>,
        fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    ) {
        if std::mem::take(&mut self.resized) {
            // Announce size zero first, which clears the peer's table to match the local one.
            write_integer(out, 0x20, 5, 0);
            if self.max_bytes > 0 {
                write_integer(out, 0x20, 5, self.max_bytes);
            }
            self.generation += 1;
        }
        for (name, value) in fields {
            self.field(out, name, value);
        }
    }

    fn field(&mut self, out: &mut Vec<u8>, name: &[u8], value: &[u8]) {
        let mut name_index = 0;
        for (index, (known, text)) in STATIC.iter().enumerate() {
            if known.as_bytes() == name {
                if text.as_bytes() == value {
                    return write_integer(out, 0x80, 7, index + 1);
                }
                if name_index == 0 {
                    name_index = index + 1;
                }
            }
        }

        let is_same = |entry: &DynamicEntry| *entry.name == *name && *entry.value == *value;
        if let Some(index) = self.dynamic.iter().position(is_same) {
            return write_integer(out, 0x80, 7, FIRST_DYNAMIC + index);
        }

        let size = name.len() + value.len() + ENTRY_OVERHEAD;
        // Only the empty message of a successful RPC repeats.
        let is_repeated = REPEATED.contains(&name) || (name == b"grpc-message" && value.is_empty());
        let is_indexed =
            is_repeated && value.len() <= INDEXED_VALUE_BYTES_MAX && size <= self.max_bytes;
        write_literal_bytes(out, is_indexed, name_index, name, value);

        if is_indexed {
            self.insert(name, value, size);
        }
    }

    /// Adds a field of `size` bytes to the dynamic table, and evicts the oldest entries to fit it.
    fn insert(&mut self, name: &[u8], value: &[u8], size: usize) {
        debug_assert!(size <= self.max_bytes, "an indexed field fits in the table");
        self.bytes += size;
        self.dynamic.push_front(DynamicEntry { name: name.into(), value: value.into() });
        self.generation += 1;

        while self.bytes > self.max_bytes {
            let oldest = self.dynamic.pop_back().expect("an empty table has no bytes");
            self.bytes -= oldest.name.len() + oldest.value.len() + ENTRY_OVERHEAD;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Decoder;
    use super::*;

    const OK: [(&str, &str); 2] = [(":status", "200"), ("content-type", "application/grpc")];

    fn check(encoder: &mut Encoder, decoder: &mut Decoder, fields: &[(&str, &str)]) -> usize {
        let mut block = Vec::new();
        let bytes = fields.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes()));
        encoder.encode(&mut block, bytes.clone());
        let decoded = decoder.decode(&block, usize::MAX).unwrap().unwrap();
        let decoded: Vec<(&[u8], &[u8])> = decoded.iter().map(|(n, v)| (&n[..], &v[..])).collect();
        assert_eq!(decoded, bytes.collect::<Vec<_>>());
        block.len()
    }

    #[test]
    fn repeated_field_encodes_as_one_byte() {
        let (mut encoder, mut decoder) = (Encoder::default(), Decoder::default());
        assert_eq!(check(&mut encoder, &mut decoder, &OK), 19);
        let generation = encoder.generation();
        assert_eq!(check(&mut encoder, &mut decoder, &OK), 2);
        assert_eq!(encoder.generation(), generation);
        check(&mut encoder, &mut decoder, &[("grpc-status", "5"), ("grpc-message", "not there")]);
    }

    #[test]
    fn table_size_follows_peer_setting() {
        let (mut encoder, mut decoder) = (Encoder::default(), Decoder::default());
        check(&mut encoder, &mut decoder, &OK);
        for bytes in [0, 10_000, 64, 4096, 0] {
            encoder.set_table_bytes(bytes);
            for number in 0..200 {
                let status = (number % 17).to_string();
                check(&mut encoder, &mut decoder, &[OK[0], OK[1], ("grpc-status", &status)]);
            }
            assert!(encoder.bytes <= bytes.min(TABLE_BYTES));
        }
    }
}
