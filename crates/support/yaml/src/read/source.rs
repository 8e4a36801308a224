//! Decodes a file's bytes and prepares the text for the YAML scanner.
//!
//! A leading byte order mark selects the encoding and is removed. A file with a mark at the start
//! of a later line is rejected, because this scanner would skip the mark while etcd's reads it as a
//! character. The scanner also needs a final newline after some constructs.

use crate::encoding::{BOM, LINE_BREAKS, YamlText};

/// Decodes UTF-8 or UTF-16 and strips the byte order mark.
///
/// # Errors
///
/// Fails if the encoding is invalid or a line starts with another byte order mark.
pub(super) fn decode(bytes: &[u8]) -> Result<String, String> {
    let YamlText { text, problem } = YamlText::decode(bytes);
    if let Some(problem) = problem {
        return Err(format!("yaml: {problem}"));
    }
    if text.split(LINE_BREAKS).any(|line| line.starts_with(BOM)) {
        return Err("yaml: found a byte order mark inside the file".to_owned());
    }
    Ok(text)
}

/// Appends a final newline if the scanner may need one: when the text may end in a block scalar
/// (`|`, `>`), or has a trailing backslash. Returns whether it added one.
pub(super) fn end_line(text: &mut String) -> bool {
    let without_spaces = text.trim_end_matches(' ');
    if without_spaces.ends_with(LINE_BREAKS) {
        // Drop a final line that has only spaces.
        text.truncate(without_spaces.len());
    }
    let needs_end = text.contains(['|', '>']) || text.ends_with('\\');
    if !needs_end || text.ends_with(LINE_BREAKS) {
        return false;
    }
    text.push('\n');
    true
}
