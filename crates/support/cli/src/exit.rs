//! Exit codes and error messages for failed commands.

use std::error::Error;
use std::fmt::Display;
use std::io;
use std::process::ExitCode;

use crate::{output, progress};

/// A failure without a more specific code.
const FAILURE: u8 = 1;
/// The client could not be created or could not connect.
const BAD_CONNECTION: u8 = 2;
/// A transaction on stdin has a syntax error.
const INVALID_INPUT: u8 = 3;
/// A known flag has an unsupported value.
const BAD_FEATURE: u8 = 4;
/// A long-running command, such as a watch, was interrupted.
const INTERRUPTED: u8 = 5;
/// Reading stdin or writing stdout failed.
const INPUT_OUTPUT: u8 = 6;
/// The arguments are invalid.
const BAD_ARGUMENTS: u8 = 128;
/// The exit status that a shell reports for a process killed by SIGPIPE.
const BROKEN_PIPE: u8 = 128 + 13;

/// A command failure: the exit code and the message for stderr.
#[derive(Debug)]
pub struct Exit {
    code: u8,
    /// The message for stderr, including newlines.
    text: String,
    /// The error that the message describes, for the program to decide on.
    cause: Option<Box<dyn Error + Send + Sync>>,
}

/// Failures are equal if the user cannot tell them apart.
impl PartialEq for Exit {
    fn eq(&self, other: &Self) -> bool {
        self.code == other.code && self.text == other.text
    }
}

impl Exit {
    fn error(code: u8, message: impl Display) -> Self {
        Self::with_code(code, format!("Error: {message}\n"))
    }

    /// Returns a general failure (exit code 1).
    pub fn failure(message: impl Display) -> Self {
        Self::error(FAILURE, message)
    }

    /// Returns a failure to create a client or reach a server (exit code 2).
    pub fn bad_connection(message: impl Display) -> Self {
        Self::error(BAD_CONNECTION, message)
    }

    /// Returns a failure to parse stdin (exit code 3).
    pub fn invalid_input(message: impl Display) -> Self {
        Self::error(INVALID_INPUT, message)
    }

    /// Returns a failure for an unsupported flag value (exit code 4).
    pub fn bad_feature(message: impl Display) -> Self {
        Self::error(BAD_FEATURE, message)
    }

    /// Returns a failure for an interrupted long-running command (exit code 5).
    pub fn interrupted(message: impl Display) -> Self {
        Self::error(INTERRUPTED, message)
    }

    /// Returns a failure for invalid arguments (exit code 128).
    pub fn bad_arguments(message: impl Display) -> Self {
        Self::error(BAD_ARGUMENTS, message)
    }

    /// Returns a flag parsing failure that prints `error` followed by the command's `usage` text.
    pub fn usage(error: &impl Display, usage: &str) -> Self {
        Self::with_code(FAILURE, format!("Error: {error}\n{usage}\n"))
    }

    /// Returns an unknown-command failure that prints `message` and points to `program --help`.
    #[must_use]
    pub fn unknown(program: &str, message: &str) -> Self {
        let text = format!("Error: {message}\nRun '{program} --help' for usage.\n");
        Self::with_code(FAILURE, text)
    }

    /// Returns a failure that prints `line` verbatim, without the `Error:` prefix.
    ///
    /// Used for log lines and messages about child processes. `line` must include its newline.
    pub fn line(line: String) -> Self {
        Self::with_code(FAILURE, line)
    }

    /// Returns a failure with a custom exit code. `text` is printed verbatim, so it must include
    /// its newline.
    #[must_use]
    pub fn with_code(code: u8, text: String) -> Self {
        Self { code, text, cause: None }
    }

    /// Returns a failure that prints nothing, for errors that were already reported.
    pub fn silent() -> Self {
        Self::with_code(FAILURE, String::new())
    }

    /// Attaches the error behind this failure. The message does not change.
    #[must_use]
    pub fn caused_by(self, cause: impl Error + Send + Sync + 'static) -> Self {
        Self { cause: Some(Box::new(cause)), ..self }
    }

    /// Returns the attached error, if it is an `E`.
    pub fn cause<E: Error + 'static>(&self) -> Option<&E> {
        self.cause.as_ref()?.downcast_ref()
    }

    /// Returns the message that `report` prints to stderr.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Appends a `Hint:` line if the session is interactive. Without `hint`, an invalid-arguments
    /// failure gets a default hint that points to `--help`.
    #[must_use]
    pub fn with_hint(mut self, hint: Option<&str>) -> Self {
        let default =
            (self.code == BAD_ARGUMENTS).then_some("run the command with --help for usage");
        if let Some(hint) = hint.or(default).filter(|_| progress::is_interactive()) {
            self.text.push_str(&format!("Hint: {hint}.\n"));
        }
        self
    }

    /// Prints the message to stderr and returns the exit code.
    pub fn report(self) -> ExitCode {
        output::eprint(&self.text);
        ExitCode::from(self.code)
    }
}

impl From<io::Error> for Exit {
    fn from(error: io::Error) -> Self {
        // The reader (`head`, for example) closed the pipe. Exit silently, like a Go program killed
        // by SIGPIPE.
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Self::with_code(BROKEN_PIPE, String::new());
        }
        Self::error(INPUT_OUTPUT, error)
    }
}
