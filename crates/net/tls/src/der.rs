//! Values in DER, the form of certificates.
//!
//! | bytes | content |
//! |---|---|
//! | 1 | the kind |
//! | 1 to 3 | the length |
//! | the rest | the content, often values again |

/// The kinds that certificates are made of.
pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const SEQUENCE: u8 = 0x30;

/// One value.
pub(crate) struct Value<'a> {
    pub(crate) kind: u8,
    pub(crate) content: &'a [u8],
    /// The value as it was found, with its kind and length.
    pub(crate) encoded: &'a [u8],
}

/// Takes the first value off `bytes`.
pub(crate) fn next<'a>(bytes: &mut &'a [u8]) -> Option<Value<'a>> {
    let (&[kind, first], mut rest) = bytes.split_first_chunk()?;
    let mut length = usize::from(first);
    // From 128 on, this byte says how many bytes the length has. A certificate has at most 64 KiB.
    if first >= 0x80 {
        let digits;
        (digits, rest) = rest.split_at_checked(length & 0x7f).filter(|(it, _)| it.len() <= 2)?;
        length = digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit));
    }
    let (content, rest) = rest.split_at_checked(length)?;
    let (encoded, _) = bytes.split_at(bytes.len() - rest.len());
    *bytes = rest;
    Some(Value { kind, content, encoded })
}

/// Iterates over consecutive values, up to the first malformed one.
pub(crate) fn values(mut bytes: &[u8]) -> impl Iterator<Item = Value<'_>> {
    std::iter::from_fn(move || next(&mut bytes))
}

/// Takes the first value off `bytes` if it is of this kind.
pub(crate) fn take<'a>(kind: u8, bytes: &mut &'a [u8]) -> Option<Value<'a>> {
    next(bytes).filter(|value| value.kind == kind)
}

/// Returns the content of the only value in `bytes`, if it is of this kind. The content of a
/// constructed value must consist of such values, so that no malformed one hides those after it.
pub(crate) fn only(kind: u8, mut bytes: &[u8]) -> Option<&[u8]> {
    /// Deeper values are names or qualifiers that nothing reads.
    const DEPTH_MAX: usize = 3;
    let value = take(kind, &mut bytes)?;
    (bytes.is_empty() && is_whole(&value, DEPTH_MAX)).then_some(value.content)
}

fn is_whole(value: &Value<'_>, depth: usize) -> bool {
    const CONSTRUCTED: u8 = 0x20;
    let mut rest = value.content;
    value.kind & CONSTRUCTED == 0
        || depth == 0
        || std::iter::from_fn(|| next(&mut rest)).all(|it| is_whole(&it, depth - 1))
            && rest.is_empty()
}

/// Returns a value with this content, whose length must fit into two bytes.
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
