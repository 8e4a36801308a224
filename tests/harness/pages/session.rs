//! A `bash` process that runs the steps of a page in its own directory and, if possible, its own
//! network namespace.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader, PipeReader, Write};
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::temp_dir::TempDir;

/// Timeout of one step. The slowest steps wait for an election or a request timeout.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum number of lines that a step may print.
const LINES_MAX: usize = 10_000;

/// Command prefix that creates network and PID namespaces. All processes inside die with the first
/// one, which is killed when the spawning thread exits.
const ISOLATED: [&str; 9] = [
    "setpriv",
    "--pdeathsig",
    "KILL",
    "unshare",
    "--net",
    "--pid",
    "--fork",
    "--kill-child",
    "--mount-proc",
];

/// The binaries to run a page with.
#[derive(Clone, Debug)]
pub struct Programs {
    /// Label for this set of binaries in failure messages.
    pub name: String,
    /// The binaries to link into `target/release`, by name.
    pub built: Vec<(String, PathBuf)>,
    /// Directories prepended to `PATH`, for programs that a page asks the reader to install.
    pub installed: Vec<PathBuf>,
}

/// A running shell session. Dropping it kills every process that it started.
#[derive(Debug)]
pub struct Session {
    bash: Child,
    lines: Receiver<String>,
    dir: TempDir,
    steps: usize,
    _ports: Option<File>,
}

impl Session {
    /// Starts a session in a new temporary directory.
    ///
    /// # Errors
    /// If the directory cannot be set up or `bash` cannot be started.
    pub fn start(programs: &Programs) -> Result<Self, String> {
        let failed = |error: std::io::Error| format!("cannot start bash: {error}");
        let dir = TempDir::new("page");
        lay_out(dir.path(), programs).map_err(failed)?;
        let is_isolated = can_be_isolated();
        // Without isolation, sessions run one at a time, because pages use the same fixed ports.
        let ports = if is_isolated { None } else { Some(lock_fixed_ports().map_err(failed)?) };
        let (reader, writer) = std::io::pipe().map_err(failed)?;
        let bash = bash(is_isolated)
            .current_dir(dir.path())
            .env_clear()
            .env("PATH", path(programs))
            .env("HOME", dir.path())
            .env("LANG", "C.UTF-8")
            .stdin(Stdio::piped())
            .stdout(writer.try_clone().map_err(failed)?)
            .stderr(writer)
            // A separate process group lets `drop` kill the page's background processes.
            .process_group(0)
            .spawn()
            .map_err(failed)?;
        let (sender, lines) = sync_channel(LINES_MAX);
        std::thread::spawn(move || forward(reader, &sender));
        Ok(Self { bash, lines, dir, steps: 0, _ports: ports })
    }

    /// Runs `commands` and returns their combined stdout and stderr.
    ///
    /// # Errors
    /// If the commands time out, print too many lines, or exit the shell.
    pub fn run(&mut self, commands: &str) -> Result<String, String> {
        self.steps += 1;
        let file = self.dir.join(format!(".step-{}", self.steps));
        std::fs::write(&file, commands).map_err(|error| format!("{file:?}: {error}"))?;
        // Source the commands from a file, so that a command that reads stdin cannot consume the
        // following steps. Print a newline before the marker, because the output may not end with
        // one.
        let mark = format!("=== end of step {} ===", self.steps);
        let line = format!(". '{}' </dev/null; printf '\\n%s\\n' '{mark}'\n", file.display());
        let input = self.bash.stdin.as_mut().ok_or("the session is closed")?;
        input.write_all(line.as_bytes()).map_err(|error| format!("bash has exited: {error}"))?;

        let end = Instant::now() + STEP_TIMEOUT;
        let mut printed = Vec::new();
        loop {
            let left = end.saturating_duration_since(Instant::now());
            match self.lines.recv_timeout(left) {
                Ok(line) if line == mark => break,
                Ok(line) => printed.push(line),
                Err(RecvTimeoutError::Timeout) => {
                    let printed = printed.join("\n");
                    return Err(format!("not done after {STEP_TIMEOUT:?}; printed\n{printed}"));
                }
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(format!("bash exited; printed\n{}", printed.join("\n")));
                }
            }
            if printed.len() > LINES_MAX {
                return Err(format!("printed more than {LINES_MAX} lines"));
            }
        }
        Ok(printed.join("\n"))
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // Isolated processes die with their PID namespace; otherwise, the group kill reaches them.
        if let Some(group) = Pid::from_raw(self.bash.id().cast_signed()) {
            // Fails only if all processes have already exited.
            kill_process_group(group, Signal::KILL).ok();
        }
        self.bash.wait().ok();
    }
}

/// Waits until no other session of this user uses the pages' ports. Closing the file releases them.
fn lock_fixed_ports() -> std::io::Result<File> {
    let user = rustix::process::geteuid().as_raw();
    let file = File::create(std::env::temp_dir().join(format!("quoin-pages-{user}.lock")))?;
    file.lock()?;
    Ok(file)
}

/// Lays out `dir` like a built checkout, with symlinks for the examples and in `target/release`.
fn lay_out(dir: &Path, programs: &Programs) -> std::io::Result<()> {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../contrib/examples");
    std::fs::create_dir_all(dir.join("contrib"))?;
    symlink(examples, dir.join("contrib/examples"))?;

    let release = dir.join("target/release");
    std::fs::create_dir_all(&release)?;
    for (name, program) in &programs.built {
        symlink(program, release.join(name))?;
    }
    Ok(())
}

fn path(programs: &Programs) -> OsString {
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    let dirs = programs.installed.iter().cloned().chain(std::env::split_paths(&inherited));
    std::env::join_paths(dirs).unwrap_or(inherited)
}

fn bash(is_isolated: bool) -> Command {
    if !is_isolated {
        let mut command = Command::new("bash");
        command.arg("--norc");
        return command;
    }
    let mut command = Command::new(ISOLATED[0]);
    command.args(&ISOLATED[1..]);
    command.args(["bash", "-c", "ip link set lo up && exec bash --norc"]);
    command
}

/// Returns whether a session can get its own namespaces, which requires root.
fn can_be_isolated() -> bool {
    let mut command = Command::new(ISOLATED[0]);
    command.args(&ISOLATED[1..]).args(["ip", "link", "set", "lo", "up"]);
    command.stdout(Stdio::null()).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

/// Sends each output line to the channel, until the pipe closes or the receiver is dropped.
fn forward(reader: PipeReader, lines: &SyncSender<String>) {
    let mut reader = BufReader::new(reader);
    let mut line = Vec::new();
    loop {
        line.clear();
        match reader.read_until(b'\n', &mut line) {
            Ok(0) | Err(_) => return,
            Ok(_) => {}
        }
        let text = String::from_utf8_lossy(&line);
        if lines.send(text.trim_end_matches('\n').to_owned()).is_err() {
            return;
        }
    }
}
