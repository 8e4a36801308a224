//! Parses and formats list flag values as one CSV record. Double quotes escape commas.

use csv::{ReaderBuilder, Terminator, WriterBuilder};

/// No argument contains this byte, so a value is always one record.
const TERMINATOR: Terminator = Terminator::Any(0);

/// Parses a CSV record.
pub(crate) fn read(text: &str) -> Result<Vec<String>, String> {
    let mut reader =
        ReaderBuilder::new().has_headers(false).terminator(TERMINATOR).from_reader(text.as_bytes());
    let record = reader.records().next().transpose().map_err(|error| error.to_string())?;
    let values: Vec<String> = record.iter().flatten().map(str::to_owned).collect();

    // The library closes an open quote by itself, and keeps one that is inside a value.
    let is_closed = text.matches('"').count().is_multiple_of(2);
    let has_bare_quote = values.iter().any(|value| value.contains('"')) && !text.contains("\"\"");
    if !is_closed || has_bare_quote {
        return Err("quotes must enclose a whole value".to_owned());
    }
    Ok(values)
}

/// Formats `values` as a CSV record that [`read`] can parse.
pub(crate) fn write(values: &[String]) -> String {
    if values.is_empty() {
        return String::new();
    }

    let mut writer = WriterBuilder::new().terminator(TERMINATOR).from_writer(Vec::new());
    writer.write_record(values).expect("writing to a Vec cannot fail");
    let mut bytes = writer.into_inner().expect("writing to a Vec cannot fail");
    bytes.pop();
    String::from_utf8_lossy_owned(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, expected: &[&str]) {
        let values = read(text).unwrap();
        assert_eq!(values, expected);
        assert_eq!(read(&write(&values)).unwrap(), expected);
    }

    #[test]
    fn values_round_trip() {
        check("", &[]);
        check("a", &["a"]);
        check("a,,b", &["a", "", "b"]);
        check("a,", &["a", ""]);
        check("\"a,b\",c", &["a,b", "c"]);
        check("\"a\"\"b\"", &["a\"b"]);
        assert_eq!(write(&["a".to_owned(), "b,c".to_owned()]), "a,\"b,c\"");
    }

    #[test]
    fn stray_quotes_are_rejected() {
        for text in ["\"127.0.0.1:23790", "a\"b", "[\"a\"]", "a, \"b\""] {
            assert_eq!(read(text), Err("quotes must enclose a whole value".to_owned()));
        }
    }
}
