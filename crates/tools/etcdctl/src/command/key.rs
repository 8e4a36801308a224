//! Builds key ranges from command arguments and flags.

use bytes::Bytes;
use quoin_api::etcdserverpb::Compare;
use quoin_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Argument, FlagValues};
use quoin_client::prefix_end;

/// The smallest key. As a `range_end`, it means that the range has no upper bound.
pub(super) const ZERO: &[u8] = b"\0";

/// A single key or a key range, in the form that requests use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeySelection {
    pub(crate) key: Bytes,
    /// Empty for a single key.
    pub(crate) range_end: Bytes,
}

impl KeySelection {
    /// Parses `key [range_end]` together with `--prefix` or `--from-key`. `more` holds the
    /// arguments after `key`.
    pub(crate) fn read(
        key: &Argument,
        more: &[Argument],
        flags: &FlagValues,
    ) -> Result<Self, Exit> {
        let prefix = flags.bool("prefix");
        let from_key = flags.bool("from-key");

        let key = Bytes::copy_from_slice(key);
        let range_end = match more.first() {
            Some(_) if prefix || from_key => {
                return Err(Exit::bad_arguments(
                    "too many arguments, only accept one argument when `--prefix` or \
                     `--from-key` is set",
                ));
            }
            Some(end) => Bytes::copy_from_slice(end),
            None => Bytes::new(),
        };

        if key.is_empty() && (prefix || from_key) {
            // The server rejects an empty key, so express "all keys" as the range from `\0` to
            // `\0`.
            return Ok(Self { key: Bytes::from_static(ZERO), range_end: Bytes::from_static(ZERO) });
        }
        if from_key {
            return Ok(Self { key, range_end: Bytes::from_static(ZERO) });
        }
        if prefix {
            let range_end = prefix_end(&key);
            return Ok(Self { key, range_end });
        }
        Ok(Self { key, range_end })
    }
}

/// Returns the key prefix in the flag `name`. Flags hold text, so a prefix that is not UTF-8 would
/// silently select other keys.
pub(super) fn prefix_flag(flags: &FlagValues, name: &str) -> Result<Bytes, Exit> {
    let prefix = flags.text(name);
    if prefix.contains(char::REPLACEMENT_CHARACTER) {
        return Err(Exit::bad_arguments(format!("`--{name}` must be UTF-8; use a shorter prefix")));
    }
    Ok(prefix.into())
}

/// Returns a comparison that succeeds if `key` has this `mod_revision`. With 0, it succeeds if the
/// key does not exist.
pub(super) fn mod_revision_equals(key: &Bytes, mod_revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::ModRevision(mod_revision)),
    }
}

/// Fails if both `--prefix` and `--from-key` are set.
pub(crate) fn check_range_flags(flags: &FlagValues) -> Result<(), Exit> {
    if flags.bool("prefix") && flags.bool("from-key") {
        return Err(Exit::bad_arguments(
            "`--prefix` and `--from-key` cannot be set at the same time, choose one",
        ));
    }
    Ok(())
}
