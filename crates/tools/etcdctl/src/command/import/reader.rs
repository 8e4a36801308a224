//! Reads and validates a file of JSON lines. Every error names the file and the line.

use std::collections::HashMap;
use std::io::BufRead;

use bytes::Bytes;
use quoin_cli::exit::Exit;

use crate::command::export::format::{self, ExportLine};
use crate::input_line::read_line;

/// The memory for detecting duplicates. Beyond it, the keys must be sorted, as an export's are.
const SEEN_BYTES_MAX: usize = if cfg!(test) { 256 } else { 64 << 20 };
/// The memory of a remembered key, apart from its bytes.
const SEEN_ENTRY_BYTES: usize = 64;

/// A key from the file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ImportedKey {
    pub(super) line: u64,
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    pub(super) is_leased: bool,
}

pub(super) struct ImportReader<'a, R> {
    name: &'a str,
    input: R,
    line: u64,
    keys: u64,
    has_header: bool,
    has_end: bool,
    /// The line of each key, up to [`SEEN_BYTES_MAX`].
    seen: HashMap<Bytes, u64>,
    seen_bytes: usize,
    greatest: Bytes,
}

impl<'a, R: BufRead> ImportReader<'a, R> {
    pub(super) fn new(name: &'a str, input: R) -> Self {
        let (seen, greatest) = Default::default();
        Self {
            name,
            input,
            line: 0,
            keys: 0,
            has_header: false,
            has_end: false,
            seen,
            seen_bytes: 0,
            greatest,
        }
    }

    /// Returns the next key, or `None` at the end of a complete file.
    pub(super) fn next(&mut self) -> Result<Option<ImportedKey>, Exit> {
        self.read_key().map_err(|reason| {
            Exit::failure(format!("{}:{}: {reason}", self.name, self.line.max(1)))
        })
    }

    fn read_key(&mut self) -> Result<Option<ImportedKey>, String> {
        while let Some(line) = self.read_line()? {
            match line {
                _ if self.has_end => {
                    return Err("data follows the last line: import one export at a time".into());
                }
                ExportLine::Header if self.has_header || self.keys > 0 => {
                    return Err("another export starts here: import one at a time".into());
                }
                ExportLine::Header => self.has_header = true,
                ExportLine::End { keys } if keys != self.keys => {
                    return Err(format!(
                        "the export had {keys} keys, but the file has {}; if you edited it, \
                         remove its first and last lines",
                        self.keys
                    ));
                }
                ExportLine::End { .. } => self.has_end = true,
                ExportLine::Pair { key, value, is_leased } => {
                    self.check_unique(&key)?;
                    self.keys += 1;
                    return Ok(Some(ImportedKey { line: self.line, key, value, is_leased }));
                }
            }
        }

        match (self.has_header, self.has_end) {
            (true, false) => Err("the last line is missing: the export did not finish".into()),
            // This is the output of an export that failed at once.
            (false, false) if self.keys == 0 => Err("the file is empty".into()),
            (_, _) => Ok(None),
        }
    }

    /// Parses the next line that is not blank.
    fn read_line(&mut self) -> Result<Option<ExportLine>, String> {
        loop {
            let read = read_line(&mut self.input);
            if read.as_ref().is_ok_and(Vec::is_empty) {
                return Ok(None);
            }
            self.line += 1;
            let bytes = read?;
            let text =
                str::from_utf8(&bytes).map_err(|_| "the file is not UTF-8: save it as UTF-8")?;
            let text = text.trim_start_matches('\u{feff}').trim_ascii_end().as_bytes();
            if !text.is_empty() {
                return format::parse(text).map(Some);
            }
        }
    }

    fn check_unique(&mut self, key: &Bytes) -> Result<(), String> {
        let has_all = self.seen_bytes < SEEN_BYTES_MAX;
        if *key > self.greatest {
            self.greatest = key.clone();
        } else if let Some(line) = self.seen.get(key) {
            return Err(format!("the key is also on line {line}"));
        } else if !has_all {
            return Err("a file with this many keys must be sorted by key: sort or split it".into());
        }
        if has_all {
            self.seen_bytes += key.len() + SEEN_ENTRY_BYTES;
            self.seen.insert(key.clone(), self.line);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str = "{\"format\":\"quoin-export\",\"version\":1,\"revision\":3}\n";

    fn pairs(keys: &str) -> String {
        keys.chars().map(|key| format!("{{\"key\":\"{key}\",\"value\":\"1\"}}\n")).collect()
    }

    /// Returns the lines of the keys, or the error.
    fn read(text: &str) -> Result<Vec<u64>, String> {
        let mut reader = ImportReader::new("f", text.as_bytes());
        let keys = std::iter::from_fn(|| reader.next().transpose());
        keys.map(|key| key.map(|key| key.line).map_err(|exit| format!("{exit:?}"))).collect()
    }

    #[test]
    fn typed_variants_are_read() {
        let text =
            "\u{feff}{\"KEY\": \"b\", \"Value\": \"1\"}\r\n\r\n  \n {\"key\":\"a\",\"value\":\"\"}";
        assert_eq!(read(text), Ok(vec![1, 4]));
        assert_eq!(read(&format!("{HEADER}{{\"end\":true,\"keys\":0}}")), Ok(vec![]));
        assert_eq!(read(&pairs("abcdefgh")).map(|lines| lines.len()), Ok(8));
    }

    #[test]
    fn errors_name_the_line() {
        let end = "{\"end\":true,\"keys\":2}\n";
        for (text, expected) in [
            (String::new(), "f:1: the file is empty"),
            (pairs("aba"), "f:3: the key is also on line 1"),
            (pairs("abcdefgf"), "f:8: a file with this many keys must be sorted"),
            (format!("{HEADER}{}", pairs("ab")), "f:3: the last line is missing"),
            (format!("{HEADER}{}{end}", pairs("a")), "f:3: the export had 2 keys"),
            (format!("{HEADER}{}{HEADER}", pairs("a")), "f:3: another export"),
            (format!("{HEADER}{}{end}{}", pairs("ab"), pairs("c")), "f:5: data follows"),
            (
                format!("\n{}", " ".repeat(crate::input_line::LINE_BYTES_MAX as usize + 1)),
                "f:2: the line is longer",
            ),
        ] {
            let error = read(&text).unwrap_err();
            assert!(error.contains(expected), "{expected}: {error}");
        }
    }
}
