//! Finds unknown keys and variables that are probably meant to locate the member's data.
//!
//! Startup ignores unknown names, as etcd does. A member with a misspelled `data-dir` would
//! therefore start empty in the default directory, so the server refuses such a first start.
//!
//! A name counts only if it has a value and the setting that it resembles is unset. A script may
//! well pass its own `ETCD_DATADIR` to `--data-dir`.

use quoin_gocompat::quote;
use quoin_gocompat::yaml::YamlNode;

use super::outline::Outline;
use super::problem::{ConfigProblem, Place};
use super::spelling::is_typo_of;
use super::values::FileEntry;
use crate::env::{PREFIX, variable};
use crate::settings::Config;

/// Returns the typos in the file at `path`, whose content is `bytes` and parses to `root`.
pub(crate) fn in_file(
    config: &Config,
    path: &str,
    root: &YamlNode,
    bytes: &[u8],
) -> Vec<ConfigProblem> {
    let mut outline = None;
    let typo = |entry: FileEntry<'_>| {
        if *entry.value == YamlNode::Null || entry.is_known() {
            return None;
        }
        let meant = meant_flag(config, &entry.written)?;
        let line = outline.get_or_insert_with(|| Outline::of(bytes)).line(&entry.written);
        let message = format!("unknown key {}; did you mean \"{meant}\"?", quote(&entry.written));
        Some(Place::in_file(path, line).error(message))
    };
    FileEntry::all(root).into_iter().filter_map(typo).collect()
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
