//! `salvage`: writes the intact keys of a corrupt data directory to a snapshot, and reports the
//! lost keys.
//!
//! Invariants:
//! - The source is never modified.
//! - A loss never disables authentication.
//! - The snapshot is renamed to its final name only once it is complete and durable. The command
//!   fails if that name already exists.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aws_lc_rs::digest::{self, SHA256};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserDeleteRequest,
    AuthUserGrantRoleRequest, InternalRaftRequest,
};
use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_datadir::export::ExportDirError;
use quoin_datadir::salvage::{KeyLoss, SalvageReport, Salvaged, salvage};
use quoin_datadir::{MismatchError, RecoverError};
use quoin_gocompat::quote;
use quoin_store::{AppliedEntry, DbExport, EntryData, Store};
use quoin_vfs::{FileSystem, Lock, write_durably};
use quoin_wal::{Wal, WalError};

use crate::action::{UtlAction, UtlCommand, UtlInvocation, group};
use crate::files::{check_exists, failed, path_of, write_chunks};
use crate::pki::random_hex;

const HELP: &str = "\
Recovers the intact keys of a stopped member whose files are corrupt or missing.

Use it when no other member has the data. The directory is only read. With --output the result is
written as a snapshot, for `etcdutl snapshot restore`. The report has these lines:

  lost key       the value cannot be read; the key is not in the snapshot
  uncertain key  a write or a deletion of the key may be missing, or no checksum covers its value
  loss           a loss that may affect more than the listed keys
  note           what was corrupt, and how it was worked around

If a loss may have disabled authentication, the snapshot has it enabled, and the command prints a
new password for root.

The exit code is 0 if every key was recovered, and 3 if not; the snapshot is written in both cases.
";

static FLAGS: &[Flag] = &[
    Flag::text("data-dir", "path to the data directory of a stopped member (required)"),
    Flag::text("wal-dir", "path to the member's WAL directory (default: inside --data-dir)"),
    Flag::text("output", "snapshot file to create (if omitted, only the report is printed)"),
];

pub(super) const COMMAND: UtlCommand = UtlCommand {
    short: "Recovers the intact keys of a member whose files are corrupt",
    long: HELP,
    flags: FLAGS,
    group: group::RECOVERY,
    ..UtlCommand::new("salvage", UtlAction::Salvage)
};

/// The exit code if some data could not be recovered.
const INCOMPLETE: u8 = 3;

const ROOT: &str = "root";
/// The default of `--bcrypt-cost`.
const BCRYPT_COST: u32 = 10;

pub(super) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    invocation.require(&["data-dir"])?;
    let fs = invocation.fs.as_ref();
    let path = |flag| Some(invocation.flags.text(flag)).filter(|text| !text.is_empty());
    let path = |flag| path(flag).map(|text| path_of(text.as_bytes()));
    let (root, target) = (path("data-dir").unwrap_or_default(), path("output"));
    check_exists(fs, &root).map_err(Exit::failure)?;
    if let Some(wal) = path("wal-dir") {
        check_exists(fs, &wal).map_err(Exit::failure)?;
    }
    let source = invocation.data_dir();
    if let Some(path) = target.clone().filter(|path| fs.exists(path).unwrap_or(false)) {
        return Err(Exit::failure(ExportDirError::Exists { path }));
    }
    let _lock = lock(fs, &source.wal()).map_err(Exit::failure)?;
    let Salvaged { mut store, report } = salvage(fs, &source).map_err(Exit::failure)?;
    output::print(&describe(&report, &store))?;
    if let Some(path) = &target {
        if may_have_lost_auth(&report, &store) {
            let password = random_hex::<16>().map_err(Exit::failure)?;
            enable_auth(&mut store, &password).map_err(Exit::failure)?;
            output::print(&format!(
                "The loss may have disabled authentication, so the snapshot has it enabled. The \
                 password of root is {password}\nIf the cluster used none, run `etcdctl \
                 --user root auth disable` after the restore.\n"
            ))?;
        }
        write_snapshot(fs, path, &store).map_err(Exit::failure)?;
        output::print(&format!("Snapshot saved at {}\n", path.display()))?;
    }
    if report.is_complete() {
        return Ok(());
    }

    let advice = "Not everything was recovered. Restore with --bump-revision and --mark-compacted, \
                  so that clients drop what they have cached.\n";
    Err(Exit::with_code(INCOMPLETE, advice.to_owned()))
}

/// Formats an error from reading a member, and suggests `etcdutl salvage` if the cause is
/// corruption.
pub(super) fn with_salvage_hint(error: &ExportDirError) -> String {
    let needs_hint = match error {
        // These errors name the command themselves.
        ExportDirError::Wal(WalError::Corrupt { .. })
        | ExportDirError::Source(
            RecoverError::Wal(WalError::Corrupt { .. })
            | RecoverError::Mismatch(MismatchError::NoLineage { .. }),
        ) => false,
        ExportDirError::Source(source) => source.is_corruption(),
        ExportDirError::Wal(source) => source.is_corruption(),
        _ => false,
    };
    match needs_hint {
        true => format!("{error}; `etcdutl salvage` recovers the intact keys"),
        false => error.to_string(),
    }
}

/// Locks the WAL to ensure that the member is not running. Other errors are ignored, because a
/// member cannot run on a WAL that is missing or cannot be opened.
fn lock(fs: &dyn FileSystem, wal: &Path) -> Result<Option<Arc<dyn Lock>>, ExportDirError> {
    match Wal::lock(fs, wal) {
        Err(WalError::Locked { .. }) => Err(ExportDirError::InUse { path: wal.to_owned() }),
        lock => Ok(lock.ok().flatten()),
    }
}

/// Returns whether a loss may have disabled authentication. The loss of listed keys cannot.
fn may_have_lost_auth(report: &SalvageReport, store: &Store) -> bool {
    !report.losses.is_empty() && !store.auth().is_enabled()
}

/// Enables authentication, and gives the user root its role and `password`.
fn enable_auth(store: &mut Store, password: &str) -> Result<(), String> {
    let hash =
        bcrypt::hash_with_result(password, BCRYPT_COST).map_err(|error| error.to_string())?;
    let hashed_password = STANDARD.encode(hash.format_for_version(bcrypt::Version::TwoA));
    let root = || ROOT.to_owned();

    let mut steps: [InternalRaftRequest; 5] = Default::default();
    steps[0].auth_user_delete = Some(AuthUserDeleteRequest { name: root() });
    steps[1].auth_user_add =
        Some(AuthUserAddRequest { name: root(), hashed_password, ..Default::default() });
    steps[2].auth_role_add = Some(AuthRoleAddRequest { name: root() });
    steps[3].auth_user_grant_role = Some(AuthUserGrantRoleRequest { user: root(), role: root() });
    steps[4].auth_enable = Some(AuthEnableRequest {});

    // A step is rejected if the user is missing or the role exists, which is harmless.
    for step in steps {
        let AppliedEntry { index, term } = store.applied();
        let entry = Bytes::from(step.encode_to_vec());
        store.apply(index + 1, term, EntryData::Normal(&entry)).map_err(|it| it.to_string())?;
    }
    store.auth().is_enabled().ok_or_else(|| "cannot enable authentication".to_owned())
}

fn describe(report: &SalvageReport, store: &Store) -> String {
    let mut lines: Vec<String> = report.notes.iter().map(|it| format!("note: {it}")).collect();
    lines.extend(report.losses.iter().map(|it| format!("loss: {it}")));
    let mut list = |wanted: KeyLoss, name: &str| {
        let keys = report.keys.iter().filter(|(_, loss)| **loss == wanted);
        lines.extend(keys.clone().map(|(key, _)| format!("{name} key: {}", quote(key))));
        keys.count()
    };
    let (uncertain, lost) = (list(KeyLoss::Uncertain, "uncertain"), list(KeyLoss::Lost, "lost"));
    let (keys, revision) = (store.view().keys(), store.revision());
    let history = if report.is_history_dropped { ", without history" } else { "" };
    lines.push(format!(
        "Recovered {keys} keys at revision {revision}{history}; {lost} lost, {uncertain} uncertain"
    ));
    lines.join("\n") + "\n"
}

/// Writes a database and its checksum, as `etcdctl snapshot save` does.
fn write_snapshot(fs: &dyn FileSystem, path: &Path, store: &Store) -> Result<(), String> {
    let mut temp_path = path.as_os_str().to_owned();
    temp_path.push(".part");
    let temp_path = PathBuf::from(temp_path);
    let view = store.view();
    let conf = view.conf();
    let mut export = DbExport::with_v2(view, &conf).map_err(|error| error.to_string())?;
    let mut hash = Some(digest::Context::new(&SHA256));
    let chunks = std::iter::from_fn(|| match export.next() {
        Some(Ok(chunk)) => {
            hash.as_mut()?.update(&chunk);
            Some(Ok(chunk))
        }
        Some(Err(error)) => Some(Err(io::Error::other(error.to_string()))),
        None => hash.take().map(|hash| Ok(Bytes::copy_from_slice(hash.finish().as_ref()))),
    });
    let written =
        write_durably(fs, &temp_path, path, |file| write_chunks(file, chunks, |error| error));
    written.map(drop).map_err(|error| failed("write", path, &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loss_beyond_keys_can_disable_authentication() {
        let store = Store::new();
        let mut report = SalvageReport::default();
        report.keys.insert(b"key".to_vec(), KeyLoss::Lost);
        assert!(!may_have_lost_auth(&report, &store));

        report.losses.push("log entry 7 is lost".to_owned());
        assert!(may_have_lost_auth(&report, &store));
    }

    #[test]
    fn root_gets_the_new_password() {
        let mut store = Store::new();
        enable_auth(&mut store, "secret").unwrap();

        let Some(quoin_store::Password::Hash(hash)) = store.auth().password(ROOT) else { panic!() };
        assert!(bcrypt::verify("secret", str::from_utf8(&hash).unwrap()).unwrap());
    }
}
