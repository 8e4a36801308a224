//! Compression of single records with Zstandard.
//!
//! Each record is its own frame, so a point read decompresses only that record. Similar records
//! share the segment's dictionary, which is trained on its first compressible records or reused
//! from a recent segment.

use std::cell::RefCell;
use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use quoin_vfs::Threshold;
use zstd::zstd_safe::{self, CCtx, CParameter, DCtx, DDict};

use super::Segment;
use super::packed::{PACKED_BYTES_MAX, PACKED_BYTES_MIN};
use crate::file_error::CheckpointError;

const LEVEL: i32 = 3;
/// Size of a dictionary. A reader keeps one in memory for each segment.
const DICTIONARY_BYTES: Threshold = Threshold::new("store: dictionary", 112 << 10, 600);
/// Total size of the samples on which a dictionary is trained, and the most that one record adds.
const TRAINING_BYTES: Threshold = Threshold::new("store: dictionary training", 1 << 20, 2800);
const SAMPLE_BYTES_MAX: Threshold = Threshold::new("store: dictionary sample", 32 << 10, 400);
/// Training costs as much as compressing 30 MB, so later segments reuse a dictionary until it has
/// compressed this many bytes. They start to use it after `REUSE_AFTER_BYTES` of samples.
const REUSE_BYTES_MAX: Threshold = Threshold::new("store: dictionary retirement", 1 << 30, 3000);
const REUSE_AFTER_BYTES: Threshold = Threshold::new("store: dictionary reuse", 256 << 10, 400);
/// Number of bytes in each probe of `looks_random`.
const PROBE_BYTES: usize = 128;
/// A record gets one probe per this many bytes, and at most `PROBES_MAX`.
const BYTES_PER_PROBE: usize = 1500;
const PROBES_MAX: usize = 3;
/// A probe of random data has about 30 pairs of equal bytes, its base64 130, and a pod over 450.
const EQUAL_PAIRS_MAX: u32 = 200;

thread_local! {
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// A dictionary that is prepared for decompression.
pub(super) struct Dictionary(DDict<'static>);

/// Returns true if samples of `record` suggest that it is encrypted or already compressed, even if
/// it is encoded as base64. Compression would then save a quarter at most.
pub(super) fn looks_random(record: &[u8]) -> bool {
    let Some(spare) = record.len().checked_sub(PROBE_BYTES) else { return false };

    // Skip the start, because keys and headers come first.
    let probes = (record.len() / BYTES_PER_PROBE).clamp(1, PROBES_MAX);
    (1..=probes).all(|probe| {
        // Count the pairs of equal bytes. Random data has few.
        let mut counts = [0_u8; 256];
        let mut pairs = 0;
        for byte in &record[spare / (probes + 1) * probe..][..PROBE_BYTES] {
            let count = &mut counts[usize::from(*byte)];
            pairs += u32::from(*count);
            *count += 1;
        }
        pairs <= EQUAL_PAIRS_MAX
    })
}

/// Decompresses a frame. Returns `None` unless the result exactly fills `out`.
pub(super) fn decompress(
    frame: &[u8],
    dictionary: Option<&Dictionary>,
    out: &mut [u8],
) -> Option<()> {
    let result = DECOMPRESSOR.with_borrow_mut(|context| match dictionary {
        Some(dictionary) => context.decompress_using_ddict(out, frame, &dictionary.0),
        None => context.decompress(out, frame),
    });
    if result == Ok(out.len()) { Some(()) } else { None }
}

/// A dictionary that a segment writer uses.
#[derive(Clone, Debug)]
pub(crate) struct TrainedDictionary {
    pub(super) content: Bytes,
    /// The compressed content.
    pub(super) frame: Bytes,
    /// Total size of the records that were compressed with it.
    used_bytes: usize,
}

/// Compresses the records of one segment.
#[derive(Default)]
pub(super) struct Compressor {
    /// Created for the first compressible record.
    context: Option<CCtx<'static>>,
    /// The concatenated samples and their sizes. Sampling stops once there is a dictionary.
    samples: Vec<u8>,
    sample_sizes: Vec<usize>,
    /// The dictionary in use, or else one to reuse.
    dictionary: Option<TrainedDictionary>,
    has_dictionary: bool,
    frame: Vec<u8>,
}

impl Compressor {
    /// Returns `record` as a Zstandard frame, or `None` if it should be stored uncompressed.
    /// Compression must save an eighth. Collects samples until a dictionary is in use.
    pub(super) fn compress(&mut self, record: &[u8]) -> Option<&[u8]> {
        if !(PACKED_BYTES_MIN..=PACKED_BYTES_MAX).contains(&record.len()) || looks_random(record) {
            return None;
        }

        if self.has_dictionary
            && let Some(dictionary) = &mut self.dictionary
        {
            dictionary.used_bytes += record.len();
        } else {
            let sample = &record[..SAMPLE_BYTES_MAX.cap(record.len())];
            self.samples.extend_from_slice(sample);
            self.sample_sizes.push(sample.len());
        }

        let frame = frame_of(self.context.get_or_insert_with(context), record, &mut self.frame)?;
        if frame.len() <= record.len() / 8 * 7 { Some(frame) } else { None }
    }

    /// Offers the dictionary of an earlier segment. Call this before the first record.
    pub(super) fn reuse(&mut self, dictionary: Option<TrainedDictionary>) {
        debug_assert!(self.context.is_none(), "a dictionary is offered before the first record");
        self.dictionary =
            dictionary.filter(|offered| !REUSE_BYTES_MAX.is_reached(offered.used_bytes));
    }

    /// Returns the dictionary in use, or else an earlier segment's that is waiting to be reused.
    pub(super) fn dictionary(&self) -> Option<&TrainedDictionary> {
        self.dictionary.as_ref()
    }

    /// Starts using a dictionary if enough records have been sampled, and returns it.
    ///
    /// It reuses an earlier segment's or trains one. Sampling then stops, so this returns `Some` at
    /// most once.
    pub(super) fn start_dictionary(&mut self) -> Option<TrainedDictionary> {
        let needed = if self.dictionary.is_some() { REUSE_AFTER_BYTES } else { TRAINING_BYTES };
        if !needed.is_reached(self.samples.len()) {
            return None;
        }

        let samples = mem::take(&mut self.samples);
        let sizes = mem::take(&mut self.sample_sizes);
        // After a failure, records are compressed without a dictionary and sampled again.
        let dictionary = self.dictionary.take().or_else(|| train(&samples, &sizes))?;

        let mut context = context();
        context.load_dictionary(&dictionary.content).ok()?;
        self.context = Some(context);
        self.has_dictionary = true;
        Some(self.dictionary.insert(dictionary).clone())
    }
}

/// Trains a dictionary on the concatenated `samples`, whose lengths are `sizes`. The result
/// includes the compressed form that a segment stores.
fn train(samples: &[u8], sizes: &[usize]) -> Option<TrainedDictionary> {
    let mut content = Vec::with_capacity(DICTIONARY_BYTES.value());
    zstd_safe::train_from_buffer(&mut content, samples, sizes).ok()?;

    let mut frame = Vec::new();
    frame_of(&mut context(), &content, &mut frame)?;
    Some(TrainedDictionary { content: content.into(), frame: frame.into(), used_bytes: 0 })
}

fn context() -> CCtx<'static> {
    let mut context = CCtx::create();
    // The packed payload already has the length and refers to the dictionary.
    let omitted = [CParameter::ContentSizeFlag(false), CParameter::DictIdFlag(false)];
    for parameter in omitted.into_iter().chain([CParameter::CompressionLevel(LEVEL)]) {
        context.set_parameter(parameter).expect("the parameter is in range");
    }
    context
}

fn frame_of<'a>(context: &mut CCtx<'_>, bytes: &[u8], frame: &'a mut Vec<u8>) -> Option<&'a [u8]> {
    frame.clear();
    frame.reserve(zstd_safe::compress_bound(bytes.len()));
    context.compress2(frame, bytes).ok()?;
    Some(frame.as_slice())
}

impl Segment {
    /// Returns the compression dictionary, and loads it on first use. If the copy at `offset` is
    /// corrupt, searches the file for the second copy.
    pub(super) fn dictionary(
        self: &Arc<Self>,
        offset: u64,
    ) -> Result<&Dictionary, CheckpointError> {
        if let Some(dictionary) = self.dictionary.get() {
            return Ok(dictionary);
        }

        let content = match self.read_dictionary(offset) {
            Ok(content) => content,
            // The segment has recorded the error, so the member is still repaired.
            Err(error) if error.is_corruption() => self.find_dictionary().ok_or(error)?,
            Err(error) => return Err(error),
        };

        let prepared = DDict::try_create(&content).map(Dictionary);
        let prepared = prepared.ok_or_else(|| self.corruption_error(offset, "a bad dictionary"))?;
        Ok(self.dictionary.get_or_init(|| prepared))
    }
}

#[cfg(test)]
mod tests {
    use super::looks_random;

    #[test]
    fn only_data_with_a_flat_distribution_looks_random() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut sample =
            |symbols: u16| -> Vec<u8> { (0..4000).map(|_| random.u16(..symbols) as u8).collect() };
        let verdicts = [256, 128, 64, 26, 1].map(|symbols| looks_random(&sample(symbols)));
        assert_eq!(verdicts, [true, true, true, false, false]);
        assert!(!looks_random(&[sample(26), sample(256)].concat()), "half of it compresses");
    }
}
