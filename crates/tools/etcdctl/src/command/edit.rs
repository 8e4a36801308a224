//! `edit`: a value in an editor, and back.
//!
//! Invariants:
//! - A value that was not changed is not written.
//! - A change is written only if the key is still as it was read.
//! - Until a change is stored, the text of the user is in a file.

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

use super::child::ending;
use super::key::is_at;
use super::scan::read_one;
use crate::action::{Action, Command, Invocation, group};
use crate::errors::refused;
use crate::globals::Globals;

const HELP: &str = "\
Opens the value of a key in an editor and stores what the editor leaves.

The editor is $VISUAL, $EDITOR or vi. Objects of Kubernetes are shown as YAML and stored as they
were encoded; other values are shown as they are. Nothing is stored if nothing was changed, if the
text is wrong, or if somebody else has changed the key meanwhile; the text is kept in a file then. A
lease stays.

$ edit /registry/configmaps/default/settings
";

pub(crate) const COMMAND: Command = Command {
    arguments: "<key>",
    short: "Opens the value of a key in an editor",
    long: HELP,
    group: group::LOOKING,
    needs_whole_name: true,
    ..Command::new("edit", Action::Edit)
};

/// Far above any request limit, because YAML is larger than the object that it encodes.
const EDITED_BYTES_MAX: u64 = 64 << 20;

pub(super) async fn run(invocation: &Invocation) -> Result<(), Exit> {
    let [key] = invocation.arguments.as_slice() else {
        return Err(Exit::bad_arguments("edit command needs one argument as key"));
    };
    let (key, name) = (Bytes::copy_from_slice(key), one_line(key));
    let globals = Globals::read(invocation).await?;
    let client = globals.client().await?;
    let pair = read_one(&client, key.clone(), 0, false).await.map_err(refused)?;
    let pair = pair.ok_or_else(|| Exit::failure(format!("{name}: there is no such key")))?;
    let shown = Editable::new(&name, &pair.value);
    let shown = shown.map_err(|refusal| Exit::failure(format!("{name}: {refusal}")))?;
    let draft = Draft::new(&shown)?;
    // What the user types in the editor to interrupt something there goes to this process, too. It
    // must outlive the editor, or the text would stay in its file and never be stored.
    let _held = [SignalKind::interrupt(), SignalKind::quit()].map(signal);
    let _intercepted = Signal::Interrupt.intercept();
    // The runtime keeps the connection alive meanwhile.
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
    let put = PutRequest {
        key: key.clone(),
        value: value.into(),
        ignore_lease: true,
        ..PutRequest::default()
    };
    let txn = TxnRequest {
        compare: vec![is_at(&key, pair.mod_revision)],
        success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
        failure: Vec::new(),
    };
    match client.txn(txn).await {
        Ok(response) if response.succeeded => {
            draft.remove();
            output::print("OK\n")
        }
        Ok(_) => Err(draft.kept(&format!(
            "{name} has changed since revision {}, and the newer value was not overwritten",
            pair.mod_revision
        ))),
        // After a timeout, nobody knows.
        Err(error) => Err(Exit::failure(format!(
            "{error}\nThe change may have been stored or not; your text is in {}",
            draft.path.display()
        ))),
    }
}

/// A file that only this user can read.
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
        // What is left there is at most a copy of what is stored.
        fs::remove_file(self.path).ok();
    }

    /// The end of the program with the text of the user kept.
    fn kept(&self, reason: &str) -> Exit {
        Exit::failure(format!(
            "{reason}\nNothing was stored; your text is in {}",
            self.path.display()
        ))
    }
}

/// Runs the editor and returns what it leaves.
fn edit(path: &PathBuf) -> Result<Vec<u8>, Exit> {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.trim().is_empty());
    let editor = variable("VISUAL").or_else(|| variable("EDITOR")).unwrap_or("vi".to_owned());
    // A shell, because the variable may have arguments.
    let script = format!("{editor} \"$1\"");
    let status = Program::new("sh").args(["-c", &script, "sh"]).arg(path).status()?;
    if !status.success() {
        fs::remove_file(path).ok();
        return Err(Exit::failure(format!("nothing was stored: {editor}: {}", ending(status))));
    }
    let edited = read_file(path, EDITED_BYTES_MAX);
    edited
        .map_err(|error| Exit::failure(format!("nothing was stored: {}: {error}", path.display())))
}
