//! Reads a password from a file, in the same way for all programs.
//!
//! The password is the first line that is not blank, without what an editor hides: a byte order
//! mark, and white space at the end. No error includes the file's content.

use std::path::Path;

use quoin_gocompat::{read_file, system_error};

const FILE_BYTES_MAX: u64 = 64 << 10;

/// The content of a password file.
pub struct PasswordFile {
    /// The password, which is not empty.
    pub password: String,
    /// The number of the next line that is not blank, if there is one.
    surplus_line: Option<usize>,
}

impl PasswordFile {
    /// Reads the file at `path`.
    ///
    /// # Errors
    /// Fails if the file is unreadable, is not text, or is blank.
    pub fn read(path: &Path) -> Result<Self, String> {
        let bytes = read_file(path, FILE_BYTES_MAX).map_err(|error| system_error(&error))?;
        Self::parse(&bytes)
    }

    /// Returns the password.
    ///
    /// # Errors
    /// Fails if the file has more lines, because it is then probably the wrong file.
    pub fn into_only_line(self) -> Result<String, String> {
        match self.surplus_line {
            Some(line) => {
                Err(format!("line {line} is unexpected; a password file must have one line"))
            }
            None => Ok(self.password),
        }
    }

    fn parse(bytes: &[u8]) -> Result<Self, String> {
        // UTF-16 without a byte order mark is valid UTF-8, with a NUL in every other byte.
        let text = str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
        let text = text.ok_or("the file is not UTF-8 text")?;

        let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
        let lines = text.split(['\r', '\n']).map(str::trim_end);
        let mut lines = (1..).zip(lines).filter(|(_, line)| !line.is_empty());
        let (_, password) = lines.next().ok_or("the password is empty")?;
        let surplus_line = lines.next().map(|(number, _)| number);
        Ok(Self { password: password.to_owned(), surplus_line })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn only_line(bytes: &[u8]) -> Result<String, String> {
        PasswordFile::parse(bytes)?.into_only_line()
    }

    #[test]
    fn password_loses_only_what_an_editor_hides() {
        for text in [" p w", " p w \n", " p w\t\r\n\r\n", "\u{feff} p w\n\n", "\n p w"] {
            assert_eq!(only_line(text.as_bytes()).as_deref(), Ok(" p w"), "{text:?}");
        }
    }

    #[test]
    fn other_files_are_rejected() {
        let invalid: [&[u8]; 7] =
            [b"\xff\xfep\0", b"", b"\n", b"\xef\xbb\xbf\r\n", b"a\nb", b"p\0w\0", b"\xe4"];
        for bytes in invalid {
            assert!(only_line(bytes).is_err(), "{bytes:?}");
        }
    }
}
