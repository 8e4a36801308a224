//! The keys of a YAML file as they are written, with their lines.
//!
//! The tree from `quoin_gocompat::yaml` has neither positions nor duplicates, so this module reads
//! the parser's events a second time. It never determines a value.

use std::collections::{BTreeMap, BTreeSet};
use std::panic;

use libyaml_safer::{Error, EventData, Parser};

use crate::file::fold;

const BOM: char = '\u{feff}';
/// Keys below this depth are not recorded. The deepest setting has depth 4.
const DEPTH_MAX: usize = 4;
/// The nesting depth and the number of events at which reading stops. The loader rejects a file
/// before it reaches either.
pub(super) const NESTING_MAX: usize = 128;
pub(super) const EVENTS_MAX: usize = 1_000_000;

/// The positions in a file. Lines are counted from 1.
#[derive(Debug, Default)]
pub(super) struct Outline {
    /// The lines of each key of the first document, by dotted path as written.
    pub(super) keys: BTreeMap<String, Vec<usize>>,
    /// The line of the first value.
    pub(super) first_line: Option<usize>,
    /// The line of the first content after the first document.
    pub(super) ignored_line: Option<usize>,
    /// The line of the first encoding or syntax error.
    pub(super) error_line: Option<usize>,
    /// Advice about an invisible character that probably caused that error.
    pub(super) error_hint: Option<String>,
}

/// A mapping or list that is being read.
struct OpenNode {
    /// The path of a mapping whose keys are recorded, with a trailing dot unless it is the root.
    prefix: Option<String>,
    /// The key whose value comes next.
    key: Option<String>,
}

impl Outline {
    pub(super) fn of(bytes: &[u8]) -> Self {
        let text = decode(bytes);
        // The scanner panics on a few malformed inputs.
        let mut outline = panic::catch_unwind(|| Self::read(&text)).unwrap_or_default();
        let is_misencoded = |line: &str| {
            line.starts_with(BOM)
                || line.contains(|c: char| {
                    c == char::REPLACEMENT_CHARACTER || c.is_ascii_control() && !c.is_whitespace()
                })
        };
        if let Some(index) = text.lines().position(is_misencoded) {
            outline.error_line = Some(index + 1);
        }
        outline.error_hint = outline.error_line.and_then(|line| invisible_cause(&text, line));
        outline
    }

    /// Returns the line whose value the key at `path` has. A key that a merge (`<<`) or an alias
    /// provides gets the line of its parent.
    pub(super) fn line(&self, path: &str) -> Option<usize> {
        let mut paths = std::iter::successors(Some(path), |it| Some(it.rsplit_once('.')?.0));
        let lines = paths.find_map(|path| self.keys.get(path)).or_else(|| self.keys.get("<<"));
        lines?.last().copied()
    }

    /// Returns the lines of each setting, in order, regardless of letter case.
    pub(super) fn lines_by_setting(&self) -> BTreeMap<String, Vec<usize>> {
        let mut settings: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (path, lines) in self.keys.iter().filter(|(path, _)| !path.ends_with("<<")) {
            settings.entry(fold(path)).or_default().extend(lines);
        }
        settings.values_mut().for_each(|lines| lines.sort_unstable());
        settings
    }

    fn read(text: &str) -> Self {
        let mut input = text.as_bytes();
        let mut parser = Parser::new();
        parser.set_input_string(&mut input);
        let (mut outline, mut open, mut anchors) = (Self::default(), Vec::new(), BTreeSet::new());
        let mut is_first_document = true;
        for _ in 0..EVENTS_MAX {
            let event = match parser.parse() {
                Ok(event) => event,
                Err(error) => {
                    let line = error_line(&error);
                    outline.error_line = outline.error_line.or(line);
                    outline.ignored_line = line.filter(|_| !is_first_document);
                    break;
                }
            };
            let line = event.start_mark.line as usize + 1;
            let (text, anchor, opens) = match event.data {
                EventData::StreamEnd => break,
                EventData::StreamStart { .. } | EventData::DocumentStart { .. } => continue,
                EventData::DocumentEnd { .. } => {
                    is_first_document = false;
                    continue;
                }
                EventData::MappingEnd | EventData::SequenceEnd => {
                    open.pop();
                    continue;
                }
                EventData::Scalar { value, .. } if value.is_empty() && open.is_empty() => continue,
                EventData::Scalar { value, anchor, .. } => (value, anchor, None),
                EventData::Alias { anchor } => {
                    if !anchors.contains(&anchor) {
                        outline.error_line.get_or_insert(line);
                    }
                    (format!("*{anchor}"), None, None)
                }
                EventData::MappingStart { anchor, .. } => (String::new(), anchor, Some(true)),
                EventData::SequenceStart { anchor, .. } => (String::new(), anchor, Some(false)),
            };
            anchors.extend(anchor);
            if !is_first_document {
                outline.ignored_line = Some(line);
                break;
            }
            if open.len() > NESTING_MAX {
                outline.error_line.get_or_insert(line);
                break;
            }
            let prefix = outline.add_node(&mut open, &text, line);
            if let Some(is_mapping) = opens {
                open.push(OpenNode { prefix: prefix.filter(|_| is_mapping), key: None });
            }
        }
        outline
    }

    /// Records a node if it is a key. If it is a value, returns the prefix of the keys inside it.
    fn add_node(&mut self, open: &mut [OpenNode], text: &str, line: usize) -> Option<String> {
        self.first_line.get_or_insert(line);
        let depth = open.len();
        let Some(parent) = open.last_mut() else { return Some(String::new()) };
        let prefix = parent.prefix.as_ref()?;
        if let Some(path) = parent.key.take() {
            return (depth < DEPTH_MAX).then(|| format!("{path}."));
        }
        let path = format!("{prefix}{text}");
        self.keys.entry(path.clone()).or_default().push(line);
        parent.key = Some(path);
        None
    }
}

fn error_line(error: &Error) -> Option<usize> {
    // An unterminated construct is detected at the next key or at the end of the file, so its start
    // is the useful line.
    let words = ["end of stream", "expected ':'", "expected ','"];
    let is_unterminated = words.iter().any(|words| error.problem().contains(words));
    let mark = error.context_mark().filter(|_| is_unterminated).or(error.problem_mark());
    mark.map(|mark| mark.line as usize + 1)
}

/// Looks for a no-break space or a tab. The scanner may notice either only on the following line.
fn invisible_cause(text: &str, error_line: usize) -> Option<String> {
    let mut nearby = (1..=error_line).zip(text.lines()).skip(error_line.saturating_sub(2));
    nearby.find_map(|(number, line)| {
        if line.contains('\u{a0}') {
            return Some(format!("replace the no-break space on line {number} with a space"));
        }
        let is_tabbed = line.trim_start_matches(' ').starts_with('\t');
        is_tabbed.then(|| format!("indent line {number} with spaces, not tabs"))
    })
}

/// Decodes UTF-8 or UTF-16 with replacement characters, and adds a final newline for the scanner.
pub(super) fn decode(bytes: &[u8]) -> String {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.as_chunks().0.iter().map(|pair| unit(*pair)).collect();
        String::from_utf16_lossy(&units)
    };
    let text = match bytes {
        [0xff, 0xfe, units @ ..] => utf16(units, u16::from_le_bytes),
        [0xfe, 0xff, units @ ..] => utf16(units, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, text @ ..] | text => String::from_utf8_lossy(text).into_owned(),
    };
    text + "\n"
}
