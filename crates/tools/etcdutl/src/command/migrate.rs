//! `migrate`: changes the storage version of an etcd database, so that another etcd version accepts
//! it.
//!
//! Since 3.6, a database records its version in the `storageVersion` row. Nothing else in the
//! schema has changed since 3.5. The WAL needs no check, because etcd 3.5 can read every entry that
//! later versions write.
//!
//! A quoin data directory is the same for all versions and is never migrated.

use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_datadir::{DataDir, is_quoin_member};
use quoin_log::{error, info, warn};

use crate::action::{UtlAction, UtlCommand, UtlInvocation, group};
use crate::database::{MetaBucket, path_in, rewrite};
use crate::files::{check_exists, path_of};
use crate::version::{self, TargetVersion};

const HELP: &str = "\
Migrates the database in an etcd data directory to the schema of another etcd version.

A quoin data directory is the same for all versions and needs no migration. Use `etcdutl export` to
convert it for a specific etcd version.
";

static FLAGS: &[Flag] = &[
    Flag::text("data-dir", "path to the data directory of a stopped member (required)"),
    Flag::text("target-version", "etcd version to migrate to, such as 3.6 (required)"),
    Flag::bool("force", "set the storage version even if there is no supported migration path"),
];

pub(super) const COMMAND: UtlCommand = UtlCommand {
    short: "Migrates an etcd data directory to another etcd version",
    long: HELP,
    flags: FLAGS,
    group: group::MIGRATION,
    ..UtlCommand::new("migrate", UtlAction::Migrate)
};

/// Keys in the `meta` bucket: the storage version (since 3.6) and the last applied term (since
/// 3.5).
const STORAGE_VERSION: &[u8] = b"storageVersion";
const TERM: &[u8] = b"term";

/// The oldest supported target version.
const OLDEST: TargetVersion = TargetVersion { major: 3, minor: 5 };
/// The first version that stores `storageVersion` in its database.
const FIRST_WITH_STORAGE_VERSION: TargetVersion = TargetVersion { major: 3, minor: 6 };
/// The newest version that this tool knows.
const NEWEST: TargetVersion = TargetVersion { major: 3, minor: 7 };

pub(super) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    invocation.require(&["data-dir", "target-version"])?;
    let target = version::read(&invocation.flags.text("target-version"), OLDEST)?;
    let data_dir = path_of(invocation.flags.text("data-dir").as_bytes());
    let fs = invocation.fs.as_ref();
    if is_quoin_member(fs, &DataDir::new(&data_dir)).map_err(Exit::failure)? {
        let data_dir = data_dir.display();
        return Err(Exit::failure(format!(
            "{data_dir} has no schema to migrate: a quoin data directory is the same for \
             all versions; use `etcdutl export` to convert it for a specific etcd \
             version"
        )));
    }
    let path = path_in(&data_dir);
    check_exists(fs, &path).map_err(Exit::failure)?;
    let force = invocation.flags.bool("force");
    let migrated = rewrite(fs, &path, invocation.timeout(), |meta| migrate(meta, target, force));
    migrated.map_err(Exit::failure)
}

/// Updates the `meta` rows to the target version. Returns false if the database is already at that
/// version.
fn migrate(meta: &mut MetaBucket, target: TargetVersion, force: bool) -> Result<bool, String> {
    let current = version_of(meta).inspect_err(|_| {
        error!(
            "failed to detect storage version. Please make sure you are using data dir from \
                etcd v3.5 and older"
        );
    })?;
    if current == target {
        info!("storage version up-to-date", "storage-version" => current.to_string());
        return Ok(false);
    }

    match check_migration_path(current, target) {
        Ok(()) => {
            let is_upgrade = current < target;
            let mut version = current;
            while version != target {
                version.minor = if is_upgrade { version.minor + 1 } else { version.minor - 1 };
                info!("updated storage version", "new-storage-version" => format!("{version}.0"));
            }
        }
        Err(reason) if force => {
            info!("normal migrate failed, trying with force", "error" => reason);
            warn!("forcefully set storage version", "storage-version" => target.to_string());
        }
        Err(reason) => return Err(format!("cannot create migration plan: {reason}")),
    }

    if target < FIRST_WITH_STORAGE_VERSION {
        meta.remove(STORAGE_VERSION);
    } else {
        meta.insert(STORAGE_VERSION.into(), format!("{target}.0").into());
    }
    Ok(true)
}

/// Detects the storage version from the `meta` rows.
fn version_of(meta: &MetaBucket) -> Result<TargetVersion, String> {
    if let Some(text) = meta.get(STORAGE_VERSION) {
        let text = String::from_utf8_lossy(text);
        let mut numbers = text.split('.').map(|number| number.parse().ok());
        let (major, minor) = (numbers.next().flatten(), numbers.next().flatten());
        let version = major.zip(minor).map(|(major, minor)| TargetVersion { major, minor });
        return version.ok_or_else(|| format!("invalid storage version {text:?}"));
    }
    match meta.get(TERM) {
        Some(term) if term.iter().any(|byte| *byte != 0) => Ok(OLDEST),
        Some(_) | None => Err("missing term information".to_owned()),
    }
}

/// Fails if the migration path from `current` to `target` includes an unknown version.
fn check_migration_path(current: TargetVersion, target: TargetVersion) -> Result<(), String> {
    if current.major != target.major {
        return Err("changing major storage version is not supported".to_owned());
    }
    // Each migration step is defined by the newer of its two versions, so report the first such
    // version that is unknown.
    let unknown = if current > NEWEST {
        current
    } else if target > NEWEST {
        TargetVersion { minor: NEWEST.minor + 1, ..NEWEST }
    } else {
        return Ok(());
    };
    Err(format!("version \"{unknown}.0\" is not supported"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meta(version: &str) -> MetaBucket {
        let term = (TERM.into(), 2_u64.to_be_bytes().to_vec().into());
        let version = Some(version).filter(|text| !text.is_empty());
        let version = version.map(|text| (STORAGE_VERSION.into(), text.to_owned().into()));
        version.into_iter().chain([term]).collect()
    }

    #[track_caller]
    fn check(before: &str, target: u64, after: Result<&str, &str>) {
        let mut rows = meta(before);
        let target = TargetVersion { major: 3, minor: target };
        let migrated = migrate(&mut rows, target, false);
        let found = migrated.map(|is_changed| {
            assert_eq!(is_changed, rows != meta(before));
            rows
        });
        assert_eq!(found, after.map(meta).map_err(str::to_owned));
    }

    #[test]
    fn storage_version_is_stored_from_3_6() {
        check("", 5, Ok(""));
        check("", 6, Ok("3.6.0"));
        check("", 7, Ok("3.7.0"));
        check("3.7.0", 7, Ok("3.7.0"));
        check("3.7.0", 6, Ok("3.6.0"));
        check("3.7.0", 5, Ok(""));
        let unknown = "cannot create migration plan: version \"3.8.0\" is not supported";
        check("3.6.0", 9, Err(unknown));
        check("3.8.0", 6, Err(unknown));
        check("x", 6, Err("invalid storage version \"x\""));
    }

    #[test]
    fn force_sets_an_unsupported_version() {
        let mut rows = meta("3.7.0");
        assert_eq!(migrate(&mut rows, TargetVersion { major: 3, minor: 9 }, true), Ok(true));
        assert_eq!(rows, meta("3.9.0"));
    }

    #[test]
    fn database_before_3_5_is_rejected() {
        let refused = migrate(&mut MetaBucket::new(), OLDEST, true);
        assert_eq!(refused, Err("missing term information".to_owned()));
    }
}
