//! `tls renew`: replaces certificates with copies that expire later.
//!
//! Invariants:
//! - The key stays the same, so a renewal is one rename. A member that reloads or restarts at any
//!   moment finds a matching pair. Two files could not be replaced atomically.
//! - No file changes unless every selected certificate can be signed.
//! - A certificate never changes its issuer. Its key may be the one that a new CA was to lock out.
//! - A file keeps its owner and mode, because the member usually runs as another user.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};

use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_vfs::OsFs;
use time::OffsetDateTime;

use super::shared::{CA_FLAG, lifetime, load_authority, read_certificates};
use crate::action::{UtlAction, UtlCommand, UtlInvocation};
use crate::files::{failed, parent_of, sync_name};
use crate::new_files::draft_path;
use crate::pki::{Authority, AuthorityKind, CertificateFile, Lifetime, ParsedCertificate};

const HELP: &str = "\
Replaces certificates with ones that have the same key, names and usages, and a later expiry.

Each file is replaced atomically, and a running member uses it for its next connection. A directory
stands for the *.crt files in it and in its subdirectories, except those of CAs. Certificates in
it from another CA, such as the copies that a CA replacement leaves, are skipped with a warning. To
renew a CA, name its file, and then copy that file to the members and clients.

Examples:
  etcdutl tls renew --ca prod/ca prod
  etcdutl tls renew --ca prod/ca prod/m1/peer.crt --days 90
";

static FLAGS: &[Flag] =
    &[CA_FLAG, Flag::int("days", "validity in days (default: as long as the old certificate's)")];

pub(super) const COMMAND: UtlCommand = UtlCommand {
    arguments: "FILE|DIR...",
    short: "Extends the validity of certificates, also while their member runs",
    long: HELP,
    flags: FLAGS,
    ..UtlCommand::new("renew", UtlAction::TlsRenew)
};

pub(in crate::command) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    let now = OffsetDateTime::now_utc();
    let days = invocation.flags.is_set("days").then(|| lifetime(invocation, "days", now));
    let days = days.transpose()?;
    let [client, peer] = AuthorityKind::ALL.map(|kind| load_authority(invocation, kind));
    let authorities = [client?, peer?];
    let files = read_certificates(invocation, |found| select(&authorities, found))?;
    let mut renewed = Vec::new();
    for file in &files {
        let lifetime = days.unwrap_or_else(|| Lifetime::like(now, &file.certificate));
        let ca = issuer(&authorities, &file.certificate);
        renewed.push(ca.and_then(|ca| ca.renew(&file.certificate, lifetime)).map_err(|error| {
            Exit::failure(format!("cannot renew {}: {error}", file.path.display()))
        })?);
    }
    // Report afterward, so that a closed pipe cannot stop the renewal halfway.
    let mut report = String::new();
    let replaced = files.iter().zip(&renewed).try_for_each(|(file, certificate)| {
        replace(file, certificate)?;
        let (path, date) = (file.path.display(), certificate.not_after.date());
        report.push_str(&format!("Renewed {path} until {date}\n"));
        Ok::<(), String>(())
    });
    let printed = output::print(&report);
    replaced.map_err(Exit::failure).and(printed)
}

/// Returns the certificates of a directory to renew. Fails if all of them have another issuer,
/// because `--ca` is then probably wrong.
fn select(
    authorities: &[Authority; 2],
    mut found: Vec<CertificateFile>,
) -> Result<Vec<CertificateFile>, String> {
    found.retain(|file| !file.certificate.fields().is_ca());
    let is_own = |file: &CertificateFile| issuer(authorities, &file.certificate).is_ok();
    let has_own = found.iter().any(is_own);

    for file in &found {
        let Err(reason) = issuer(authorities, &file.certificate) else { continue };
        let path = file.path.display();
        if !has_own {
            return Err(format!("cannot renew {path}: {reason}"));
        }
        output::eprint(&format!("Warning: skipped {path}: {reason}\n"));
    }
    found.retain(is_own);
    Ok(found)
}

fn issuer<'a>(
    authorities: &'a [Authority; 2],
    certificate: &ParsedCertificate,
) -> Result<&'a Authority, String> {
    authorities.iter().find(|ca| certificate.is_signed_by(&ca.certificate)).ok_or_else(|| {
        format!(
            "it was not signed by a CA in {}; pass the directory of its issuer, {:?}, as --ca, or \
             if that CA was replaced, renew the file that the member or client uses now",
            parent_of(&authorities[0].path).display(),
            certificate.fields().issuer_text()
        )
    })
}

fn replace(file: &CertificateFile, certificate: &ParsedCertificate) -> Result<(), String> {
    let error = |error| failed("replace", &file.path, &error);
    // Replace the target of a symbolic link, not the link.
    let path = fs::canonicalize(&file.path).map_err(error)?;
    let (old, draft) = (path.metadata().map_err(error)?, draft_path(&path));
    let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&draft);
    let written = fill(opened.map_err(error)?, &file.text_with(certificate), &old);
    if let Err(cause) = written.and_then(|()| fs::rename(&draft, &path)) {
        // Ignore cleanup errors and report the original failure.
        fs::remove_file(&draft).ok();
        return Err(error(cause));
    }
    sync_name(&OsFs, &path)
}

fn fill(mut file: File, text: &str, old: &Metadata) -> io::Result<()> {
    file.write_all(text.as_bytes())?;
    fchown(&file, Some(old.uid()), Some(old.gid()))?;
    file.set_permissions(old.permissions())?;
    file.sync_all()
}
