//! Manages one server process: startup, readiness, signals, exit status and log.

use std::fs::File;
use std::io::PipeReader;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::wait;

/// The log message that signals readiness. etcd prints it, and tools that start etcd wait for it.
pub const READY: &str = "ready to serve client requests";

/// How long a process may take to start.
pub const START_TIMEOUT: Duration = wait::DEADLINE;

/// The command line, environment and working directory of a server process.
#[derive(Clone, Debug)]
pub struct Launch {
    /// Path of the binary.
    pub program: PathBuf,
    /// Command-line arguments.
    pub args: Vec<String>,
    /// Environment variables. Only `PATH` is inherited from the test.
    pub env: Vec<(String, String)>,
    /// Working directory, which also holds the log file.
    pub dir: PathBuf,
    /// Prefix of the log file's name.
    pub name: String,
    /// Ignores SIGXFSZ in the process, so that a write past the file size limit returns an error
    /// instead of killing it.
    pub ignore_file_size_signal: bool,
}

impl Launch {
    /// Creates a command that runs `program` in `dir` with no arguments.
    pub fn new(program: &Path, dir: &Path, name: &str) -> Self {
        Self {
            program: program.to_owned(),
            args: Vec::new(),
            env: Vec::new(),
            dir: dir.to_owned(),
            name: name.to_owned(),
            ignore_file_size_signal: false,
        }
    }

    /// Appends arguments.
    #[must_use]
    pub fn args(mut self, args: &[&str]) -> Self {
        self.args.extend(args.iter().map(|&arg| arg.to_owned()));
        self
    }

    /// Adds an environment variable.
    #[must_use]
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Starts the process and waits until it is ready.
    ///
    /// # Panics
    /// If the process exits or is not ready in time.
    #[track_caller]
    pub fn start(&self) -> Server {
        let mut server = Server::spawn(self);
        server.expect_log(READY);
        server
    }

    fn command(&self) -> Command {
        let mut command = Command::new("sh");
        if self.ignore_file_size_signal {
            command.args(["-c", "trap '' XFSZ; exec \"$@\"", "sh"]).arg(&self.program);
        } else {
            command = Command::new(&self.program);
        }
        let path = std::env::var_os("PATH").unwrap_or_default();
        command.args(&self.args).current_dir(&self.dir).env_clear().env("PATH", path);
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        command
    }
}

/// A child process, running or exited. It is killed on drop.
#[derive(Debug)]
pub struct Server {
    child: Child,
    log: PathBuf,
    /// Thread that copies the output to the log file. Using a pipe keeps the log working when the
    /// process has a file size limit.
    copier: Option<JoinHandle<()>>,
    status: Option<ExitStatus>,
}

impl Server {
    /// Starts the process without waiting for it to be ready. Its output goes to a new log file.
    ///
    /// # Panics
    /// If the process cannot be spawned.
    pub fn spawn(launch: &Launch) -> Self {
        let log = new_log(launch);
        let file = File::create(&log).unwrap_or_else(|error| panic!("{log:?}: {error}"));
        let (reader, output) = std::io::pipe().expect("a pipe");
        let errors = output.try_clone().expect("a pipe can be cloned");
        let mut command = launch.command();
        command.stdin(Stdio::null()).stdout(output).stderr(errors);
        let child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        // `command` holds the pipe's write descriptors. Close them, so that the reader sees EOF
        // when the process exits.
        drop(command);
        let copier = std::thread::spawn(move || copy(reader, file));
        Self { child, log, copier: Some(copier), status: None }
    }

    /// Starts the process and waits until it is ready.
    ///
    /// # Errors
    /// If the process exits or is not ready within [`START_TIMEOUT`]. The error includes its log
    /// tail.
    pub fn start(launch: &Launch) -> Result<Self, String> {
        let mut server = Self::spawn(launch);
        server.wait_ready(START_TIMEOUT)?;
        Ok(server)
    }

    /// Waits until the process logs that it is ready to serve clients.
    ///
    /// # Errors
    /// If the process exits first or the wait times out.
    pub fn wait_ready(&mut self, within: Duration) -> Result<(), String> {
        self.wait_log(READY, within)
    }

    /// Waits until the log contains `text`.
    ///
    /// # Errors
    /// If the process exits first or the wait times out.
    pub fn wait_log(&mut self, text: &str, within: Duration) -> Result<(), String> {
        let ended = wait::within(within, || {
            let status = self.try_exit();
            if self.log_text().contains(text) {
                return Ok(None);
            }
            status.map(Some).ok_or(())
        });
        match ended {
            Ok(None) => Ok(()),
            Ok(Some(status)) => {
                Err(format!("ended ({status}) without {text:?}\n{}", self.log_tail()))
            }
            Err(()) => Err(format!("no {text:?} within {within:?}\n{}", self.log_tail())),
        }
    }

    /// Waits until the log contains `text`.
    ///
    /// # Panics
    /// If the process exits first or the wait times out.
    #[track_caller]
    pub fn expect_log(&mut self, text: &str) {
        if let Err(error) = self.wait_log(text, wait::DEADLINE) {
            panic!("{error}");
        }
    }

    /// Waits for the process to exit, and returns its log.
    ///
    /// # Panics
    /// Unless it exits with code 1, without a panic, and logs all of `texts`.
    #[track_caller]
    pub fn expect_failure(&mut self, texts: &[&str]) -> String {
        let status = self.wait_exit(wait::DEADLINE);
        let (log, tail) = (self.log_text(), self.log_tail());
        assert_eq!(status.and_then(|status| status.code()), Some(1), "{status:?}\n{tail}");
        assert!(!log.contains("panicked"), "{tail}");
        assert!(texts.iter().all(|text| log.contains(text)), "expected {texts:?}\n{tail}");
        log
    }

    /// Returns the process ID.
    ///
    /// # Panics
    /// Never in practice: process IDs are positive.
    pub fn pid(&self) -> Pid {
        let id = i32::try_from(self.child.id()).expect("a process ID fits");
        Pid::from_raw(id).expect("a process ID is not zero")
    }

    /// Returns a number from `/proc/PID/status`. Sizes are in KiB.
    ///
    /// # Panics
    /// If the process has exited.
    pub fn status_field(&self, field: &str) -> u64 {
        self.process_field("status", field)
    }

    /// Returns a number from `/proc/PID/io`.
    ///
    /// # Panics
    /// If the process has exited.
    pub fn io_field(&self, field: &str) -> u64 {
        self.process_field("io", field)
    }

    fn process_field(&self, file: &str, field: &str) -> u64 {
        let path = format!("/proc/{}/{file}", self.pid().as_raw_nonzero());
        let status = std::fs::read_to_string(path).expect("the process is running");
        let value =
            status.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next());
        value.and_then(|value| value.parse().ok()).expect("the process has not exited")
    }

    /// Runs `work`, and returns the most anonymous memory that the process had meanwhile, in bytes.
    pub fn peak_memory_during(&self, work: impl FnOnce() + Send) -> u64 {
        let sample = || self.status_field("RssAnon:") << 10;
        std::thread::scope(|scope| {
            let worker = scope.spawn(work);
            let mut peak = sample();
            while !worker.is_finished() {
                std::thread::sleep(Duration::from_millis(5));
                peak = peak.max(sample());
            }
            peak
        })
    }

    /// Sends a signal, unless the process has exited. For SIGSTOP, also waits until it takes
    /// effect.
    ///
    /// # Panics
    /// If the signal cannot be sent.
    pub fn signal(&mut self, signal: Signal) {
        if self.try_exit().is_none() {
            kill_process(self.pid(), signal).expect("a child process can be signaled");
            if signal == Signal::STOP {
                self.wait_stopped();
            }
        }
    }

    /// Waits until SIGSTOP has suspended every thread. Delivery is asynchronous: on a busy machine
    /// a process can serve requests for milliseconds after `kill` returns.
    fn wait_stopped(&self) {
        let tasks = format!("/proc/{}/task", self.pid().as_raw_nonzero());
        let is_running = |task: std::fs::DirEntry| {
            let stat = std::fs::read_to_string(task.path().join("stat")).unwrap_or_default();
            // The state follows the thread's name, which is in parentheses.
            stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with(['T', 't', 'Z', 'X']))
        };
        wait::until("SIGSTOP takes effect", || {
            !std::fs::read_dir(&tasks).into_iter().flatten().flatten().any(is_running)
        });
    }

    /// Sends SIGKILL and waits until the process exits.
    ///
    /// # Panics
    /// If the process does not exit in time.
    pub fn kill(&mut self) {
        self.signal(Signal::KILL);
        assert!(self.wait_exit(wait::DEADLINE).is_some(), "SIGKILL had no effect");
    }

    /// Sends SIGTERM and returns the exit status.
    ///
    /// # Errors
    /// If the process is still running after `within`.
    pub fn terminate(&mut self, within: Duration) -> Result<ExitStatus, String> {
        self.signal(Signal::TERM);
        let status = self.wait_exit(within);
        status.ok_or_else(|| format!("still running {within:?} after SIGTERM\n{}", self.log_tail()))
    }

    /// Sends SIGTERM and returns the exit status.
    ///
    /// # Panics
    /// If the process does not exit in time.
    pub fn stop(&mut self) -> ExitStatus {
        self.terminate(wait::DEADLINE).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Waits for the process to exit. Returns `None` on timeout.
    pub fn wait_exit(&mut self, within: Duration) -> Option<ExitStatus> {
        wait::within(within, || self.try_exit().ok_or(())).ok()
    }

    /// Returns the exit status if the process has exited, without blocking.
    ///
    /// # Panics
    /// If waiting for the child fails.
    pub fn try_exit(&mut self) -> Option<ExitStatus> {
        if self.status.is_none() {
            self.status = self.child.try_wait().expect("waiting for a child process succeeds");
            if self.status.is_some() {
                let copied = self.copier.take().map(JoinHandle::join);
                copied.transpose().expect("copying the log does not panic");
            }
        }
        self.status
    }

    /// Returns all output of the process so far.
    pub fn log_text(&self) -> String {
        let bytes = std::fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Returns the last 40 lines of output, for failure messages.
    pub fn log_tail(&self) -> String {
        let text = self.log_text();
        let lines: Vec<&str> = text.lines().collect();
        let tail = lines.iter().skip(lines.len().saturating_sub(40));
        let tail: Vec<String> = tail.map(|line| line.chars().take(600).collect()).collect();
        format!("--- end of {}\n{}\n---", self.log.display(), tail.join("\n"))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        if self.wait_exit(wait::DEADLINE).is_none() {
            eprintln!("process {} outlives its test", self.child.id());
        }
        if std::thread::panicking() {
            eprintln!("{}", self.log_tail());
        }
    }
}

/// Returns the exit code as a shell reports it: 128 plus the signal number if a signal killed the
/// process.
pub fn shell_code(status: ExitStatus) -> i32 {
    let by_signal = status.signal().map(|signal| 128 + signal);
    status.code().or(by_signal).expect("a process exits with a code or a signal")
}

fn copy(mut reader: PipeReader, mut file: File) {
    if let Err(error) = std::io::copy(&mut reader, &mut file) {
        eprintln!("the log of a server is incomplete: {error}");
    }
}

/// Returns the first unused `NAME.N.log` path, so that every start has its own log.
fn new_log(launch: &Launch) -> PathBuf {
    let mut names = (1..).map(|number| launch.dir.join(format!("{}.{number}.log", launch.name)));
    names.find(|path| !path.exists()).expect("the sequence of names is infinite")
}
