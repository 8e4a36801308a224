//! Runs a clientv3 program from `tests/clients/go` that responds to each command with one line.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};

use crate::install::go_program;

/// A running program, which is killed on drop.
#[derive(Debug)]
pub struct GoClient {
    process: Child,
    responses: BufReader<ChildStdout>,
}

impl GoClient {
    /// Builds the program `name` if necessary, and starts it.
    pub fn start(name: &str, arguments: &[String]) -> Self {
        let mut command = Command::new(go_program("clients/go", &format!("./{name}")));
        command.env_clear().args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().expect("the program was built");
        let responses = BufReader::new(process.stdout.take().expect("stdout is piped"));
        Self { process, responses }
    }

    /// Runs a command, and `fault` while it is in progress. Returns the response.
    pub fn run_with(&mut self, command: &str, fault: impl FnOnce()) -> String {
        let input = self.process.stdin.as_mut().expect("stdin is piped");
        writeln!(input, "{command}").expect("the program is running");
        fault();
        let mut response = String::new();
        self.responses.read_line(&mut response).expect("a line of text");
        assert!(!response.is_empty(), "the program exited during {command}");
        response
    }

    /// Runs a command and returns the response.
    pub fn run(&mut self, command: &str) -> String {
        self.run_with(command, || ())
    }
}

impl Drop for GoClient {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}
