//! The entry point of `etcd`, which runs a cluster member or one of the subcommands.

use std::process::ExitCode;

use quoin_cli::process;
use quoin_log as log;

use crate::boot::{self, BootError};
use crate::{Allocator, configure, signals, subcommand};

/// Runs `etcd` with this process's arguments and environment.
pub fn main(allocator: Allocator) -> ExitCode {
    let code = run(allocator);
    log::flush();
    code
}

fn run(allocator: Allocator) -> ExitCode {
    process::exit_on_signals();
    process::forbid_core_files();
    process::raise_file_limit();
    quoin_platform::restore_process_name();
    if let Err(error) = signals::install_handlers() {
        log::warn!("failed to install signal handlers", "error" => error.to_string());
    }

    if let Some(code) = subcommand::run() {
        return code;
    }

    allocator.install();
    let config = match configure::load() {
        Ok(config) => config,
        Err(code) => return code,
    };

    let data_dir = config.data_dir.clone();
    quoin_runtime::before_restart(exit_if_signaled);
    match boot::run(config) {
        Ok(Some(signal)) => {
            exit_with_signal(signal);
            ExitCode::SUCCESS
        }
        Ok(None) => ExitCode::SUCCESS,
        Err(error) => {
            log_failure(&error, data_dir);
            ExitCode::FAILURE
        }
    }
}

/// Logs the fatal line of a failed start.
fn log_failure(error: &BootError, data_dir: String) {
    let failure = match error {
        BootError::Logged => return,
        BootError::Backup(_) => log::record!(Fatal, "invalid backup configuration"),
        BootError::Tls(_) | BootError::MetricsWithoutTls => {
            log::record!(Fatal, "invalid TLS configuration")
        }
        // etcd logs this message for every failed start, and alerts match on it.
        BootError::Bootstrap(_)
        | BootError::Setting(_)
        | BootError::Srv(_)
        | BootError::Join(_)
        | BootError::InitialCheck(_)
        | BootError::InitialRoot(_)
        | BootError::Directory { .. }
        | BootError::Conceded
        | BootError::Discovery(_)
        | BootError::Listen { .. }
        | BootError::Recover(_)
        | BootError::Database(_)
        | BootError::System(_) => log::record!(Fatal, "discovery failed"),
    };
    log::write(&failure.with("error", error.to_string()).with("data-dir", data_dir));
}

/// Cancels a restart if the process was asked to stop. The new run would not know of the signal.
fn exit_if_signaled() {
    if let Some(signal) = signals::stop_request() {
        exit_with_signal(signal);
        std::process::exit(0);
    }
}

/// Terminates the process with the signal that triggered the shutdown, as etcd does. PID 1 in a
/// container cannot be killed that way, so there this returns.
fn exit_with_signal(signal: i32) {
    log::flush();
    if std::process::id() != 1 {
        drop(signal_hook::low_level::emulate_default_handler(signal));
    }
}
