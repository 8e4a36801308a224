//! Finds ignored keys and variables that are probably meant to locate the member's data.
//!
//! Startup ignores unknown names, as etcd does. A member with a misspelled `data-dir` would
//! therefore start empty in the default directory, so the server refuses such a first start.
//! The same applies to a key in an unknown block, in a later document or before an empty duplicate.
//!
//! A name counts only if it has a value and the setting that it resembles is unset. A script may
//! well pass its own `ETCD_DATADIR` to `--data-dir`.

use std::collections::BTreeSet;

use quoin_gocompat::quote;
use quoin_yaml::{YamlFile, YamlNode};

use super::assignments::Assignment;
use super::outline::Outline;
use super::problem::{ConfigProblem, Place};
use super::spelling::is_typo_of;
use super::values::FileEntry;
use crate::env::{PREFIX, variable};
use crate::file::fold;
use crate::settings::Config;

/// Returns the typos in `file`, which was read from `path`.
pub(crate) fn in_file(config: &Config, path: &str, file: &YamlFile) -> Vec<ConfigProblem> {
    let root = &file.root;
    let outline = Outline::of(file);
    let typo = |entry: FileEntry<'_>| {
        if *entry.value == YamlNode::Null || entry.is_known() {
            return None;
        }
        let meant = meant_flag(config, &entry.written)?;
        let line = outline.line(&entry.written);
        let message = format!("unknown key {}; did you mean \"{meant}\"?", quote(&entry.written));
        Some(Place::in_file(path, line).error(message))
    };
    let mut typos: Vec<_> = FileEntry::all(root).into_iter().filter_map(typo).collect();

    let reported: BTreeSet<_> = typos.iter().filter_map(|typo| typo.line).collect();
    let is_named = FileEntry::all(root).iter().any(|entry| {
        entry.path == "name" && matches!(entry.value, YamlNode::Text(name) if !name.is_empty())
    });
    let others = Assignment::all(file).into_iter().filter(|it| !reported.contains(&it.line));
    typos.extend(others.filter_map(|assignment| {
        let message = why_lost(config, &assignment, is_named)?;
        Some(Place::in_file(path, Some(assignment.line)).error(message))
    }));

    typos
}

/// Explains why `assignment` has no effect, if it would locate the data. `is_named` is true if
/// the file sets `name`, possibly to its default.
fn why_lost(config: &Config, assignment: &Assignment, is_named: bool) -> Option<String> {
    let meant = meant_flag(config, &assignment.key)?;
    // Blocks that belong to other programs often have a `name`.
    if meant == "name" && (is_named || assignment.is_nested) {
        return None;
    }
    let key = quote(&assignment.key);
    if !assignment.is_in_first_document {
        Some(format!("{key} is not in the first YAML document; remove the separator above it"))
    } else if assignment.is_nested {
        Some(format!("{key} is in a block; did you mean \"{meant}\", without indentation?"))
    } else {
        let message = format!("{key} is set again without a value; keep only one");
        (fold(&assignment.key) == meant).then_some(message)
    }
}

/// Returns the typos among the environment variables.
pub(crate) fn in_environment(config: &Config, env: &[(String, String)]) -> Vec<ConfigProblem> {
    let set = env.iter().filter(|(_, value)| !value.is_empty()).map(|(name, _)| name);
    let typo = |name: &String| {
        let meant = variable(meant_flag(config, name)?);
        let message = format!("unknown variable; did you mean {meant}?");
        (*name != meant).then(|| Place::named(name).error(message))
    };
    set.filter(|name| name.to_ascii_uppercase().starts_with(PREFIX)).filter_map(typo).collect()
}

/// Returns the unset setting that `name` resembles, if that setting would locate the data.
fn meant_flag(config: &Config, name: &str) -> Option<&'static str> {
    let has_default_dir = config.data_dir.is_empty();
    let unset = [
        ("data-dir", has_default_dir),
        ("wal-dir", config.wal_dir.is_empty()),
        ("name", has_default_dir && config.name == "default"),
    ];
    let mut unset = unset.into_iter().filter_map(|(flag, is_unset)| is_unset.then_some(flag));
    unset.find(|flag| is_typo_of(name, flag))
}
