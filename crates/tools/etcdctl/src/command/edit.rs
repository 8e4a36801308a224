//! `edit`: edits a value in the user's editor and writes it back.
//!
//! Invariants:
//! - An unchanged value is not written.
//! - A change is written only if the key's `mod_revision` is unchanged.
//! - If a change cannot be stored, the edited text stays in a temporary file. It is discarded if
//!   the editor exits with an error.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::Command as Program;

use bytes::Bytes;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use quoin_cli::exit::Exit;
use quoin_cli::output;
use quoin_cli::process::Signal;
use quoin_gocompat::{one_line, read_file};
use quoin_kubernetes::Editable;

use tokio::signal::unix::{SignalKind, signal};

use super::child::describe_exit;
use super::key::mod_revision_equals;
use super::scan::read_one;
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::rpc_error;
use crate::globals::Globals;

const HELP: &str = "\
Opens the value of a key in an editor and stores the result.

The editor is $VISUAL, $EDITOR or vi. Kubernetes objects are shown as YAML and stored in their
original encoding; other values are shown as is. The key keeps its lease.

An unchanged value is not stored. If the edited text is invalid or another client has modified the
key in the meantime, nothing is stored and your text is kept in a temporary file.

$ edit /registry/configmaps/default/settings
";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "<key>",
    short: "Opens the value of a key in an editor",
    long: HELP,
    group: group::INSPECTION,
    exact_match_only: true,
    ..CtlCommand::new("edit", CtlAction::Edit)
};

/// The maximum size of the edited file. It is far above any request limit, because YAML is larger
/// than the encoded object.
const EDITED_BYTES_MAX: u64 = 64 << 20;

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let [key] = invocation.arguments.as_slice() else {
        return Err(Exit::bad_arguments("edit command needs one argument as key"));
    };
    let name = one_line(key);
    let key = Bytes::copy_from_slice(key);

    let globals = Globals::read(invocation).await?;
    let client = globals.client().await?;
    let pair = read_one(&client, key.clone(), 0, false).await.map_err(rpc_error)?;
    let pair = pair.ok_or_else(|| Exit::failure(format!("{name}: key not found")))?;

    let shown = Editable::new(&name, &pair.value);
    let shown = shown.map_err(|refusal| Exit::failure(format!("{name}: {refusal}")))?;
    let draft = Draft::new(&shown)?;

    // Ctrl+C and Ctrl+\ in the editor also signal this process. Ignore them: the process must
    // outlive the editor to store the text.
    let _held = [SignalKind::interrupt(), SignalKind::quit()].map(signal);
    let _intercepted = Signal::Interrupt.intercept();
    // Run the editor on a blocking thread, so that the runtime can keep the connection alive.
    let path = draft.path.clone();
    let edited =
        tokio::task::spawn_blocking(move || edit(&path)).await.map_err(Exit::failure)??;

    let value = match shown.value(&pair.value, edited) {
        Ok(Some(value)) => value,
        Ok(None) => {
            draft.remove();
            return output::print(&format!("{name} was not changed\n"));
        }
        Err(reason) => return Err(draft.kept(&reason)),
    };

    let txn = guarded_put(&key, value.into(), pair.mod_revision);
    match client.txn(txn).await {
        Ok(response) if response.succeeded => {
            draft.remove();
            output::print("OK\n")
        }
        Ok(_) => Err(draft.kept(&format!(
            "{name} has changed since revision {}, and the newer value was not overwritten",
            pair.mod_revision
        ))),
        // After an error such as a timeout, the outcome of the write is unknown.
        Err(error) => Err(Exit::failure(format!(
            "{error}\nThe change may or may not have been stored; your text is in {}",
            draft.path.display()
        ))
        .caused_by(error)),
    }
}

/// Returns a transaction that writes `value` if `key` is still at `mod_revision`.
fn guarded_put(key: &Bytes, value: Bytes, mod_revision: i64) -> TxnRequest {
    let put = PutRequest { key: key.clone(), value, ignore_lease: true, ..PutRequest::default() };
    TxnRequest {
        compare: vec![mod_revision_equals(key, mod_revision)],
        success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
        failure: Vec::new(),
    }
}

/// The temporary file being edited, readable only by the current user.
struct Draft {
    path: PathBuf,
}

impl Draft {
    fn new(shown: &Editable) -> Result<Self, Exit> {
        let ending = if shown.is_object { "yaml" } else { "txt" };
        let name = format!("etcdctl-edit-{:016x}.{ending}", fastrand::u64(..));
        let path = std::env::temp_dir().join(name);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        let written = file.and_then(|mut file| file.write_all(&shown.text));
        written.map_err(|error| Exit::failure(format!("{}: {error}", path.display())))?;
        Ok(Self { path })
    }

    fn remove(self) {
        // Ignore errors: a leftover file is only a copy of the stored value.
        fs::remove_file(self.path).ok();
    }

    /// Returns a failure that points the user to the preserved file.
    fn kept(&self, reason: &str) -> Exit {
        Exit::failure(format!(
            "{reason}\nNothing was stored; your text is in {}",
            self.path.display()
        ))
    }
}

/// Runs the editor on `path` and returns the file's new contents.
fn edit(path: &PathBuf) -> Result<Vec<u8>, Exit> {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.trim().is_empty());
    let editor = variable("VISUAL").or_else(|| variable("EDITOR")).unwrap_or("vi".to_owned());
    // Run through a shell, because `$VISUAL` or `$EDITOR` may include arguments.
    let script = format!("{editor} \"$1\"");
    let status = Program::new("sh").args(["-c", &script, "sh"]).arg(path).status()?;
    if !status.success() {
        fs::remove_file(path).ok();
        return Err(Exit::failure(format!(
            "nothing was stored: {editor}: {}",
            describe_exit(status)
        )));
    }
    let edited = read_file(path, EDITED_BYTES_MAX);
    edited
        .map_err(|error| Exit::failure(format!("nothing was stored: {}: {error}", path.display())))
}
