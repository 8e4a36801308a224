//! Groups the writes of a bulk command into transactions that a server accepts.

/// The maximum size of a bulk transaction, well below the 1.5 MiB that servers accept. A larger
/// value gets its own transaction.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Collects writes, in order, into batches of a bounded count and size.
pub(super) struct TxnBatcher<T> {
    writes: Vec<T>,
    bytes: usize,
    ops_max: usize,
}

impl<T> TxnBatcher<T> {
    pub(super) fn new(ops_max: usize) -> Self {
        Self { writes: Vec::new(), bytes: 0, ops_max }
    }

    /// Adds a write of `bytes` bytes. If it does not fit in the current batch, it starts the next
    /// one, and the completed batch is returned.
    #[must_use = "the completed batch must be written"]
    pub(super) fn push(&mut self, write: T, bytes: usize) -> Option<Vec<T>> {
        let fits = self.writes.len() < self.ops_max && self.bytes + bytes <= BATCH_BYTES_MAX;
        if fits || self.writes.is_empty() {
            self.writes.push(write);
            self.bytes += bytes;
            return None;
        }

        self.bytes = bytes;
        Some(std::mem::replace(&mut self.writes, vec![write]))
    }

    /// Returns the last batch, which is empty if nothing was added.
    pub(super) fn finish(self) -> Vec<T> {
        self.writes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batches(sizes: &[usize], ops_max: usize) -> Vec<Vec<usize>> {
        let mut batcher = TxnBatcher::new(ops_max);
        let mut batches = Vec::new();
        for &size in sizes {
            batches.extend(batcher.push(size, size));
        }
        batches.push(batcher.finish());
        batches
    }

    #[test]
    fn batch_ends_at_either_limit() {
        assert_eq!(batches(&[1, 2, 3, 4, 5], 2), [vec![1, 2], vec![3, 4], vec![5]]);

        let half = BATCH_BYTES_MAX / 2;
        assert_eq!(batches(&[half, half, 1, half], 10), [vec![half, half], vec![1, half]]);
    }

    #[test]
    fn oversized_write_gets_its_own_batch() {
        let large = BATCH_BYTES_MAX + 1;
        assert_eq!(batches(&[large, 1, large, 1], 10), [[large], [1], [large], [1]]);
    }
}
