//! Errors of the operating system in Go's words, and small files that an operator names.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

/// Returns the text of a system error as Go gives it: it begins in lower case and has no number.
pub fn system_error(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or(&text);
    let mut characters = text.chars();
    match characters.next() {
        Some(first) => first.to_lowercase().chain(characters).collect(),
        None => text.to_owned(),
    }
}

/// Returns the text of an attempt to connect that failed. Go names the call of the system, if there
/// was one: a name that nobody knows is not an error of the connection.
pub fn connect_text(error: &io::Error) -> String {
    let text = system_error(error);
    if error.raw_os_error().is_some() { format!("connect: {text}") } else { text }
}

/// Reads a whole file.
///
/// # Errors
/// If it cannot be read, or has more than `bytes_max` bytes.
pub fn read_file(path: impl AsRef<Path>, bytes_max: u64) -> io::Result<Vec<u8>> {
    let too_large = || io::Error::other(format!("file is larger than {bytes_max} bytes"));
    let file = File::open(path)?;
    if file.metadata()?.len() > bytes_max {
        return Err(too_large());
    }
    // Pipes and devices have no length.
    let mut bytes = Vec::new();
    file.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max { Err(too_large()) } else { Ok(bytes) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_rejected() {
        assert_eq!(read_file("/dev/null", 0).unwrap(), b"");
        let error = read_file("/dev/zero", 9).unwrap_err();
        assert_eq!(error.to_string(), "file is larger than 9 bytes");
    }

    #[test]
    fn system_errors_read_as_in_go() {
        let error = io::Error::from_raw_os_error(2);
        assert_eq!(system_error(&error), "no such file or directory");
        assert_eq!(system_error(&io::Error::other("Closed")), "closed");
    }
}
