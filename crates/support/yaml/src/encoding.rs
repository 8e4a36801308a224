//! Decodes the bytes of a YAML file. A leading byte order mark selects the encoding.

pub(super) const BOM: char = '\u{feff}';

pub(super) const LINE_BREAKS: [char; 5] = ['\n', '\r', '\u{85}', '\u{2028}', '\u{2029}'];

/// The text of a file, without its byte order mark.
#[derive(Debug)]
pub struct YamlText {
    /// The text, with U+FFFD in place of invalid sequences.
    pub text: String,
    /// etcd's description of the first invalid sequence.
    pub problem: Option<&'static str>,
}

impl YamlText {
    /// Decodes UTF-8 or UTF-16.
    pub fn decode(bytes: &[u8]) -> Self {
        match bytes {
            [0xff, 0xfe, units @ ..] => Self::utf16(units, u16::from_le_bytes),
            [0xfe, 0xff, units @ ..] => Self::utf16(units, u16::from_be_bytes),
            [0xef, 0xbb, 0xbf, text @ ..] | text => Self::utf8(text),
        }
    }

    fn utf8(bytes: &[u8]) -> Self {
        let error = str::from_utf8(bytes).err();
        let problem = error.map(|error| match bytes.get(error.valid_up_to()) {
            _ if error.error_len().is_none() => "incomplete UTF-8 octet sequence",
            Some(0x80..=0xbf | 0xf8..) => "invalid leading UTF-8 octet",
            _ => "invalid trailing UTF-8 octet",
        });
        Self { text: String::from_utf8_lossy(bytes).into_owned(), problem }
    }

    fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Self {
        let (pairs, rest) = bytes.as_chunks();
        let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
        let problem = if !rest.is_empty() {
            Some("incomplete UTF-16 character")
        } else if String::from_utf16(&units).is_err() {
            Some("incomplete UTF-16 surrogate pair")
        } else {
            None
        };
        Self { text: String::from_utf16_lossy(&units), problem }
    }
}
