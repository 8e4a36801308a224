//! The keys of a YAML file as they are written, with their lines.
//!
//! The tree from `quoin_yaml` has neither positions nor duplicates, so this module reads
//! the parser's events a second time. It never determines a value.

use std::collections::{BTreeMap, BTreeSet};

use quoin_yaml::{YamlError, YamlEvent, YamlEventKind, YamlEvents, YamlText};

use crate::file::fold;

const BOM: char = '\u{feff}';
/// Keys below this depth are not recorded. The deepest setting has depth 4.
const DEPTH_MAX: usize = 4;
/// Keys below a longer path are not recorded, because each would copy it.
const PATH_BYTES_MAX: usize = 128;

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
    /// Advice about the encoding, or the invisible character, that probably caused that error.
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
        let mut outline = Self::read(&text);
        let is_misencoded = |line: &str| {
            line.starts_with(BOM)
                || line.contains(|c: char| {
                    c == char::REPLACEMENT_CHARACTER || c.is_ascii_control() && !c.is_whitespace()
                })
        };
        if let Some(index) = text.lines().position(is_misencoded) {
            outline.error_line = Some(index + 1);
        }

        outline.error_hint = match YamlText::decode(bytes).problem {
            Some(_) => Some("save the file as UTF-8".to_owned()),
            None => outline.error_line.and_then(|line| invisible_cause(&text, line)),
        };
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
        let mut outline = Self::default();
        let mut open = Vec::new();
        let mut anchors = BTreeSet::new();
        let mut is_first_document = true;

        for event in YamlEvents::new(text) {
            let YamlEvent { kind, anchor, line, .. } = match event {
                Ok(event) => event,
                Err(error) => {
                    let line = error_line(&error);
                    outline.error_line = outline.error_line.or(line);
                    outline.ignored_line = line.filter(|_| !is_first_document);
                    break;
                }
            };

            let (text, opens) = match kind {
                YamlEventKind::DocumentStart(_) => continue,
                YamlEventKind::DocumentEnd => {
                    is_first_document = false;
                    continue;
                }
                YamlEventKind::End => {
                    open.pop();
                    continue;
                }
                YamlEventKind::Scalar { text, .. } if text.is_empty() && open.is_empty() => {
                    continue;
                }
                YamlEventKind::Scalar { text, .. } => (text, None),
                YamlEventKind::Alias(anchor) => {
                    if !anchors.contains(&anchor) {
                        outline.error_line.get_or_insert(line);
                    }
                    (format!("*{anchor}"), None)
                }
                YamlEventKind::MapStart => (String::new(), Some(true)),
                YamlEventKind::ListStart => (String::new(), Some(false)),
            };
            anchors.extend(anchor);

            if !is_first_document {
                outline.ignored_line = Some(line);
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
            return (depth < DEPTH_MAX && path.len() <= PATH_BYTES_MAX).then(|| format!("{path}."));
        }
        let path = format!("{prefix}{text}");
        self.keys.entry(path.clone()).or_default().push(line);
        parent.key = Some(path);
        None
    }
}

fn error_line(error: &YamlError) -> Option<usize> {
    // An unterminated construct is detected at the next key or at the end of the file, so its start
    // is the useful line.
    let words = ["end of stream", "expected ':'", "expected ','"];
    let is_unterminated = words.iter().any(|words| error.problem.contains(words));
    if is_unterminated { error.context_line.or(error.line) } else { error.line }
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
    YamlText::decode(bytes).text + "\n"
}
