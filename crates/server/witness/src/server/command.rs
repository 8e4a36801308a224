//! The flags, startup and shutdown of `etcd witness`.

use std::io;
use std::process::ExitCode;
use std::sync::Arc;

use quoin_cli::exit::Exit;
use quoin_cli::flags::{Argument, Flag, FlagValues};
use quoin_cli::program::{self, ServerAction};
use quoin_cli::tree::Command;
use quoin_log as log;
use quoin_socket::BoundSocket;
use quoin_tls::{Acceptor, AlpnProtocols, TlsOptions};
use quoin_vfs::OsFs;
use tokio::signal::unix::{SignalKind, signal};

use super::files::RecordFiles;
use super::listen;
use crate::url::WitnessAddress;

/// The `etcd` root command, with `witness` as its only subcommand.
pub static ROOT: Command<ServerAction> =
    Command { subcommands: &[WITNESS], ..Command::new("etcd", ServerAction::ShowHelp) };

const WITNESS: Command<ServerAction> = Command {
    short: "Runs a witness, which breaks ties for clusters with an even number of voters",
    flags: &[
        Flag::text("listen-url", "URL to listen on: http://host:port or https://host:port"),
        Flag::text("data-dir", "directory of the records; never restore it from a backup"),
        Flag::text("cert-file", "TLS certificate of the witness, for an https:// URL"),
        Flag::text("key-file", "private key of the TLS certificate"),
        Flag::text("trusted-ca-file", "require client certificates signed by a CA in this file"),
        Flag::bool("insecure", "serve other hosts without --trusted-ca-file"),
    ],
    ..Command::new("witness", ServerAction::Start)
};

/// Runs `etcd witness`; the first argument must be `witness`. The server calls `on_ready` once it
/// is listening, and runs until it receives SIGTERM or SIGINT.
///
/// Must be called before any thread is spawned; log timestamps depend on that.
pub fn run(arguments: Vec<Argument>, on_ready: fn()) -> ExitCode {
    program::run_server(&ROOT, arguments, |flags| {
        quoin_cli::process::raise_file_limit();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(Exit::failure)?.block_on(start(flags, on_ready))
    })
}

async fn start(flags: &FlagValues, on_ready: fn()) -> Result<(), Exit> {
    let address = WitnessAddress::parse(&flags.text("listen-url"));
    let address = address.ok_or_else(|| {
        Exit::bad_arguments("--listen-url must be http://host:port or https://host:port")
    })?;
    let tls = acceptor(flags, address.is_tls)?;
    let data_dir = flags.text("data-dir");
    let files = open_files(&data_dir)?;
    let cannot_listen =
        |error| Exit::failure(format!("cannot listen on {}: {error}", address.authority));
    let listener = BoundSocket::tcp(address.authority.as_str()).and_then(BoundSocket::attach_tcp);
    let listener = listener.map_err(cannot_listen)?;
    let local = listener.local_addr().map_err(cannot_listen)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(Exit::failure)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Exit::failure)?;

    let is_open =
        flags.text("trusted-ca-file").is_empty() && !local.ip().to_canonical().is_loopback();
    if is_open && !flags.bool("insecure") {
        return Err(Exit::failure(format!(
            "any host that reaches {local} could change the records, and so lose a cluster's \
             writes; use https with --trusted-ca-file, or set --insecure"
        )));
    }
    log::info!("the witness is ready",
        "address" => local.to_string(), "tls" => address.is_tls, "data-dir" => &data_dir);
    on_ready();
    // Writes never yield, so a signal cannot interrupt one.
    tokio::select! {
        error = listen::serve(listener, tls, files) => {
            log::fatal!("the witness failed to make a change durable",
                "data-dir" => data_dir, "error" => error.to_string());
            return Err(Exit::silent());
        }
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    log::info!("the witness stopped");
    Ok(())
}

fn acceptor(flags: &FlagValues, is_tls: bool) -> Result<Option<Acceptor>, Exit> {
    let files = ["cert-file", "key-file", "trusted-ca-file"].map(|name| flags.text(name));
    if !is_tls {
        let misplaced = "--cert-file, --key-file and --trusted-ca-file need an https:// URL";
        let has_none = files.iter().all(String::is_empty);
        return if has_none { Ok(None) } else { Err(Exit::bad_arguments(misplaced)) };
    }
    let [cert_file, key_file, trusted_ca_file] = files;
    if cert_file.is_empty() || key_file.is_empty() {
        return Err(Exit::bad_arguments("an https:// URL needs --cert-file and --key-file"));
    }
    let options = TlsOptions {
        client_cert_auth: !trusted_ca_file.is_empty(),
        cert_file,
        key_file,
        trusted_ca_file,
        protocols: AlpnProtocols::Http1,
        ..TlsOptions::default()
    };
    Acceptor::new(options).map(Some).map_err(Exit::failure)
}

fn open_files(data_dir: &str) -> Result<RecordFiles, Exit> {
    if data_dir.is_empty() {
        return Err(Exit::bad_arguments("--data-dir is required"));
    }
    let path = std::path::absolute(data_dir);
    path.and_then(|path| RecordFiles::open(Arc::new(OsFs), &path)).map_err(|error| {
        Exit::failure(match error.kind() {
            io::ErrorKind::WouldBlock => format!("another witness is using --data-dir {data_dir}"),
            _ => format!("cannot open --data-dir {data_dir}: {error}"),
        })
    })
}
