//! The lines of the settings in a configuration file.

use std::collections::BTreeMap;

use quoin_yaml::{WrittenNode, WrittenShape, YamlFile};

use crate::file::{fold, is_block};

/// The lines of each key of the first document, by dotted path as written. They count from 1.
#[derive(Debug, Default)]
pub(crate) struct Outline(BTreeMap<String, Vec<usize>>);

impl Outline {
    pub(crate) fn of(file: &YamlFile) -> Self {
        let mut outline = Self::default();
        if let Some(root) = file.documents.first() {
            outline.add("", root);
        }
        outline
    }

    /// Returns the line whose value the key at `path` has. A key that a merge (`<<`) provides gets
    /// the line of its parent.
    pub(crate) fn line(&self, path: &str) -> Option<usize> {
        let mut paths = std::iter::successors(Some(path), |it| Some(it.rsplit_once('.')?.0));
        let lines = paths.find_map(|path| self.0.get(path)).or_else(|| self.0.get("<<"));
        lines?.last().copied()
    }

    /// Returns the lines of each setting, in order, regardless of letter case.
    pub(super) fn lines_by_setting(&self) -> BTreeMap<String, Vec<usize>> {
        let mut settings: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (path, lines) in self.0.iter().filter(|(path, _)| !path.ends_with("<<")) {
            settings.entry(fold(path)).or_default().extend(lines);
        }
        settings.values_mut().for_each(|lines| lines.sort_unstable());
        settings
    }

    fn add(&mut self, prefix: &str, mapping: &WrittenNode) {
        let WrittenShape::Map(entries) = &mapping.shape else { return };
        for (key, value) in entries {
            let Some(name) = key.text() else { continue };
            let path = format!("{prefix}{name}");
            if is_block(&fold(&path)) {
                self.add(&format!("{path}."), value);
            }
            self.0.entry(path).or_default().push(key.line);
        }
    }
}
