//! A PEM parser that is as lenient as Go's `encoding/pem`.
//!
//! Ignores text between blocks, and skips blocks that are incomplete or not valid base64.

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);

/// One block of a PEM file.
#[derive(Clone, PartialEq, Eq)]
pub struct PemBlock {
    /// The text after `BEGIN`, such as `CERTIFICATE`.
    pub label: String,
    /// Whether the label or a header marks the content as encrypted.
    pub is_encrypted: bool,
    /// The decoded content.
    pub der: Vec<u8>,
}

/// Returns the valid blocks of a file, in order.
pub fn pem_blocks(text: &[u8]) -> Vec<PemBlock> {
    // Windows editors write a byte order mark.
    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);

    let mut blocks = Vec::new();
    let mut open: Option<PemBlock> = None;
    for line in text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end) {
        let label_after = |prefix: &[u8]| line.strip_prefix(prefix)?.strip_suffix(b"-----");
        if let Some(label) = label_after(b"-----BEGIN ") {
            let label = String::from_utf8_lossy(label).into_owned();
            let is_encrypted = label.starts_with("ENCRYPTED ");
            open = Some(PemBlock { label, is_encrypted, der: Vec::new() });
        } else if line.starts_with(b"-----END ") {
            let ends = |block: &PemBlock| label_after(b"-----END ") == Some(block.label.as_bytes());
            let decode =
                |block: PemBlock| Some(PemBlock { der: BASE64.decode(&block.der).ok()?, ..block });
            blocks.extend(open.take().filter(ends).and_then(decode));
        } else if let Some(block) = &mut open {
            if block.der.is_empty() && line.contains(&b':') {
                block.is_encrypted |= line.ends_with(b"ENCRYPTED");
            } else {
                block.der.extend(line.iter().filter(|byte| !byte.is_ascii_whitespace()));
            }
        }
    }

    blocks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untidy_blocks_parse_and_broken_blocks_are_skipped() {
        let good = "-----BEGIN A-----\nYWJj\n-----END A-----";
        for text in [
            good,
            "\u{feff}-----BEGIN A-----\t\r\nYW \n Jj\t\r\n-----END A----- \r\n",
            "text\n-----BEGIN B-----\nYW\n-----BEGIN A-----\nName: x\n\nYWJj\n-----END A-----\n",
            &format!("{good}\n-----BEGIN A-----\nYWJj\n"),
            &format!("-----BEGIN A-----\n!\n-----END A-----\n{good}"),
            &format!("-----BEGIN A-----\nYWJj\n-----END B-----\n{good}"),
        ] {
            let found: Vec<_> = pem_blocks(text.as_bytes()).into_iter().map(|it| it.der).collect();
            assert_eq!(found, [b"abc"], "{text:?}");
        }
    }
}
