//! Reads the lines of `txn`, `import` and interactive `watch`, with a limit.

use std::io::{BufRead, Read as _};

/// Enough for a value of 10 MiB, the largest that etcd recommends, with every byte escaped.
pub(crate) const LINE_BYTES_MAX: u64 = 64 << 20;

/// Reads a line with its newline, which is missing at the end of the input.
pub(crate) fn read_line(input: &mut dyn BufRead) -> Result<Vec<u8>, String> {
    let mut line = Vec::new();
    let read = input.take(LINE_BYTES_MAX + 1).read_until(b'\n', &mut line);
    if read.map_err(|error| error.to_string())? as u64 > LINE_BYTES_MAX {
        return Err(format!("the line is longer than {} MiB", LINE_BYTES_MAX >> 20));
    }
    Ok(line)
}
