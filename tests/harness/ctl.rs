//! Runs `etcdctl` as a child process and captures its output and exit code.

use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::certificates::CertificateAuthority;
use crate::server::{Launch, shell_code};
use crate::wait;

/// Timeout of one process run. etcdctl's own default command timeout is five seconds.
pub const COMMAND_TIMEOUT: Duration = wait::DEADLINE;

/// An `etcdctl` binary with the endpoints and environment to run it with.
#[derive(Clone, Debug)]
pub struct Etcdctl {
    program: PathBuf,
    endpoints: Option<String>,
    env: Vec<(String, String)>,
}

/// The output and exit code of one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
    /// The exit code, as a shell would report it.
    pub code: i32,
}

impl Outcome {
    /// Asserts that the command succeeded.
    #[track_caller]
    pub fn success(&self) -> &Self {
        assert_eq!(self.code, 0, "{self:?}");
        self
    }

    /// Asserts that the command failed with `text` on standard error.
    #[track_caller]
    pub fn assert_fails(&self, text: &str) {
        assert!(self.code != 0 && self.stderr.contains(text), "no {text:?} in {self:?}");
    }
}

impl Etcdctl {
    /// Creates a runner that passes `endpoints` to `program`.
    pub fn new(program: &Path, endpoints: &[String]) -> Self {
        let endpoints = Some(endpoints.join(","));
        Self { program: program.to_owned(), endpoints, env: Vec::new() }
    }

    /// Creates a runner that passes no `--endpoints` flag; set the endpoints through arguments or
    /// the environment.
    pub fn bare(program: &Path) -> Self {
        Self { program: program.to_owned(), endpoints: None, env: Vec::new() }
    }

    /// Adds an environment variable.
    #[must_use]
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Trusts the certificates of `authority`.
    #[must_use]
    pub fn trusting(self, authority: &CertificateAuthority) -> Self {
        self.env("ETCDCTL_CACERT", &authority.path("ca.pem"))
    }

    /// Like `trusting`, and presents the certificate `name`.
    #[must_use]
    pub fn presenting(self, authority: &CertificateAuthority, name: &str) -> Self {
        let [certificate, key] = authority.files(name);
        self.trusting(authority).env("ETCDCTL_CERT", &certificate).env("ETCDCTL_KEY", &key)
    }

    /// Returns the launch of a `command` that runs until it is killed, with its log in `dir`.
    pub fn launch(&self, dir: &Path, command: &str) -> Launch {
        let mut launch = Launch::new(&self.program, dir, command).args(&[command]);
        launch.args.extend(self.endpoints.iter().map(|list| format!("--endpoints={list}")));
        launch.env.clone_from(&self.env);
        launch
    }

    /// Runs a command with empty standard input.
    pub fn run(&self, args: &[&str]) -> Outcome {
        self.run_with_input(args, "")
    }

    /// Runs a command and returns its standard output.
    ///
    /// # Panics
    /// If the command fails.
    pub fn ok(&self, args: &[&str]) -> String {
        let outcome = self.run(args);
        assert_eq!(outcome.code, 0, "{args:?}: {outcome:?}");
        outcome.stdout
    }

    /// Runs a command whose arguments are separated by spaces.
    pub fn line(&self, line: &str) -> Outcome {
        self.run(&Vec::from_iter(line.split(' ')))
    }

    /// Runs such commands in order. Each must succeed.
    pub fn ok_lines(&self, lines: &[&str]) {
        for line in lines {
            self.ok(&Vec::from_iter(line.split(' ')));
        }
    }

    /// Runs a command that must succeed, and parses its output as JSON.
    pub fn json(&self, args: &[&str]) -> serde_json::Value {
        let printed = self.ok(args);
        serde_json::from_str(&printed).unwrap_or_else(|error| panic!("{printed}: {error}"))
    }

    /// Repeats a command until it succeeds, and returns its standard output.
    #[track_caller]
    pub fn until_ok(&self, args: &[&str]) -> String {
        wait::until_value(&format!("{args:?} succeeds"), || self.run(args), |it| it.code == 0)
            .stdout
    }

    /// Adds the user `root` with `password`, and enables authentication.
    pub fn enable_auth(&self, password: &str) {
        let add = format!("user add root:{password}");
        self.ok_lines(&[&add, "user grant-role root root", "auth enable"]);
    }

    /// Returns the hexadecimal ID of the member named `name`, which must be listed.
    pub fn member_id(&self, name: &str) -> String {
        let list = self.until_ok(&["member", "list"]);
        let line = list.lines().find(|line| line.contains(&format!(", {name},")));
        let id = line.and_then(|line| line.split(',').next());
        id.unwrap_or_else(|| panic!("no {name} in {list}")).to_owned()
    }

    /// Runs a command with `input` as its standard input.
    ///
    /// # Panics
    /// If the program cannot be started or takes longer than [`COMMAND_TIMEOUT`].
    pub fn run_with_input(&self, args: &[&str], input: &str) -> Outcome {
        let mut command = Command::new(&self.program);
        let path = std::env::var_os("PATH").unwrap_or_default();
        command.env_clear().env("PATH", path);
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        command.args(self.endpoints.iter().map(|list| format!("--endpoints={list}")));
        command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let mut stdin = child.stdin.take().expect("standard input is a pipe");
        // Ignore the error: the process may exit without reading its input.
        drop(stdin.write_all(input.as_bytes()));
        drop(stdin);
        let stdout = reader(child.stdout.take());
        let stderr = reader(child.stderr.take());
        let code = wait(&mut child, &command);
        Outcome { stdout: text(stdout), stderr: text(stderr), code }
    }
}

fn wait(child: &mut Child, command: &Command) -> i32 {
    let exited = wait::within(COMMAND_TIMEOUT, || {
        child.try_wait().expect("waiting for a child process succeeds").ok_or(())
    });
    let Ok(status) = exited else {
        drop(child.kill());
        drop(child.wait());
        panic!("{command:?} took longer than {COMMAND_TIMEOUT:?}");
    };
    shell_code(status)
}

fn reader(source: Option<impl Read + Send + 'static>) -> JoinHandle<Vec<u8>> {
    let mut source = source.expect("the output is a pipe");
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        drop(source.read_to_end(&mut bytes));
        bytes
    })
}

fn text(reader: JoinHandle<Vec<u8>>) -> String {
    let bytes = reader.join().expect("reading a pipe does not panic");
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns every command of a tool that has no subcommands, such as `member add`, with its help.
pub fn commands(program: &Path) -> Vec<(String, String)> {
    let tool = Etcdctl::bare(program);
    let mut pending = vec![String::new()];
    let mut found = Vec::new();
    while let Some(command) = pending.pop() {
        let words: Vec<&str> = command.split_whitespace().chain(["--help"]).collect();
        assert!(words.len() < 5, "{command}");
        let help = tool.ok(&words);

        let is_list = |part: &&str| {
            let title = part.lines().next().unwrap_or_default();
            title == "Available Commands:" || command.is_empty() && title.contains(" commands")
        };
        let rows = help.split("\n\n").filter(is_list).flat_map(|part| part.lines().skip(1));
        let names: Vec<&str> = rows.filter_map(|row| row.split_whitespace().next()).collect();
        pending.extend(names.iter().map(|name| format!("{command} {name}").trim().to_owned()));
        if names.is_empty() {
            found.push((command, help));
        }
    }
    found
}
