//! Minimal DER reader and writer for certificates.
//!
//! | bytes | content |
//! |---|---|
//! | 1 | tag |
//! | 1 to 3 | length |
//! | the rest | content, often nested values |

/// The universal DER tags that the certificate parser needs.
pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const SEQUENCE: u8 = 0x30;

/// A DER value: tag, length and content.
pub(crate) struct DerValue<'a> {
    pub(crate) kind: u8,
    pub(crate) content: &'a [u8],
    /// The complete encoding, including tag and length.
    pub(crate) encoded: &'a [u8],
}

/// Consumes the first value of `bytes`. Returns `None` if it is missing or malformed.
pub(crate) fn next<'a>(bytes: &mut &'a [u8]) -> Option<DerValue<'a>> {
    let (&[kind, first], mut rest) = bytes.split_first_chunk()?;
    let mut length = usize::from(first);
    // Long form: the low bits count the length bytes. Two suffice, since a certificate is at most
    // 64 KiB.
    if first >= 0x80 {
        let digits;
        (digits, rest) = rest.split_at_checked(length & 0x7f).filter(|(it, _)| it.len() <= 2)?;
        length = digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit));
    }
    let (content, rest) = rest.split_at_checked(length)?;
    let (encoded, _) = bytes.split_at(bytes.len() - rest.len());
    *bytes = rest;
    Some(DerValue { kind, content, encoded })
}

/// Iterates over consecutive values, up to the first malformed one.
pub(crate) fn values(mut bytes: &[u8]) -> impl Iterator<Item = DerValue<'_>> {
    std::iter::from_fn(move || next(&mut bytes))
}

/// Consumes the first value of `bytes`, and returns it if its tag is `kind`.
pub(crate) fn take<'a>(kind: u8, bytes: &mut &'a [u8]) -> Option<DerValue<'a>> {
    next(bytes).filter(|value| value.kind == kind)
}

/// Returns the content of the single value in `bytes`, if its tag is `kind`. Also validates nested
/// values, so that a malformed one cannot hide those after it.
pub(crate) fn only(kind: u8, mut bytes: &[u8]) -> Option<&[u8]> {
    /// Deeper values are names or qualifiers that are never parsed.
    const DEPTH_MAX: usize = 3;
    let value = take(kind, &mut bytes)?;
    (bytes.is_empty() && is_well_formed(&value, DEPTH_MAX)).then_some(value.content)
}

fn is_well_formed(value: &DerValue<'_>, depth: usize) -> bool {
    const CONSTRUCTED: u8 = 0x20;
    let mut rest = value.content;
    value.kind & CONSTRUCTED == 0
        || depth == 0
        || std::iter::from_fn(|| next(&mut rest)).all(|it| is_well_formed(&it, depth - 1))
            && rest.is_empty()
}

/// Encodes a value from the concatenated `content`. Returns `None` if the length exceeds 16 bits.
pub(crate) fn write(kind: u8, content: &[&[u8]]) -> Option<Vec<u8>> {
    let length = u16::try_from(content.iter().map(|part| part.len()).sum::<usize>()).ok()?;
    let [high, low] = length.to_be_bytes();
    let head: &[u8] = match length {
        0..0x80 => &[kind, low],
        0x80..0x100 => &[kind, 0x81, low],
        0x100.. => &[kind, 0x82, high, low],
    };
    Some([&[head], content].concat().concat())
}
