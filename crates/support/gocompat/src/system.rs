//! Formats OS errors as Go does, and reads size-limited files that an operator specifies.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

/// Formats an I/O error as Go does: a lowercase first letter and no error number.
pub fn system_error(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or(&text);
    let mut characters = text.chars();
    match characters.next() {
        Some(first) => first.to_lowercase().chain(characters).collect(),
        None => text.to_owned(),
    }
}

/// Formats a dial error as Go does. Only errors from the system call get the `connect:` prefix; a
/// failed name lookup does not.
pub fn connect_error_text(error: &io::Error) -> String {
    let text = system_error(error);
    if error.raw_os_error().is_some() { format!("connect: {text}") } else { text }
}

/// Reads a whole file.
///
/// # Errors
/// Fails if the file is unreadable or larger than `bytes_max`.
pub fn read_file(path: impl AsRef<Path>, bytes_max: u64) -> io::Result<Vec<u8>> {
    let too_large = || io::Error::other(format!("file is larger than {bytes_max} bytes"));
    let file = File::open(path)?;
    if file.metadata()?.len() > bytes_max {
        return Err(too_large());
    }
    // Pipes and devices report no length, so the read needs its own limit.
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
    fn system_errors_format_as_in_go() {
        let error = io::Error::from_raw_os_error(2);
        assert_eq!(system_error(&error), "no such file or directory");
        assert_eq!(system_error(&io::Error::other("Closed")), "closed");
    }
}
