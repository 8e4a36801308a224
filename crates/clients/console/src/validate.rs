//! `POST /console/validate?format=yaml`: checks the syntax of a value before the page saves it.

use crate::worker::BoundedWorker;

/// Maximum size of a value. It exceeds the page's limit on editable text, since an edit can add to
/// the text.
const TEXT_BYTES_MAX: usize = 512 << 10;

/// Responds with an empty body if the text is valid YAML, and otherwise with `line N: problem`.
pub(crate) static YAML_VALIDATOR: BoundedWorker = BoundedWorker::new(TEXT_BYTES_MAX, validate);

fn validate(body: &[u8]) -> Result<String, String> {
    quoin_yaml::check_syntax(body).map(|()| String::new()).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_documents_pass() {
        for text in [
            "",
            "a: !Ref b",
            "a: .inf",
            "a: |\n  b",
            "\u{feff}a: 1\r\n\r\nb: [2]\r\n",
            "a: &x 1\nb: *x\n---\nc:",
        ] {
            assert_eq!(validate(text.as_bytes()), Ok(String::new()), "{text:?}");
        }
    }

    #[test]
    fn errors_name_their_line_in_any_document() {
        for (text, start) in [
            ("a: 1\nb: c: d\n", "line 2: mapping values"),
            ("a: {a: a, b: a}\nb: [a, a, a]\na: 2", "line 3: duplicate"),
            ("a: 1\n---\nb: [1,\n", "line 3: "),
            ("a: &x 1\n---\nb: *x", "line 3: "),
            (&"[".repeat(TEXT_BYTES_MAX), "line 1: "),
        ] {
            let error = validate(text.as_bytes()).unwrap_err();
            assert!(error.starts_with(start), "{error}");
        }
        assert!(validate(b"\xff").unwrap_err().contains("UTF-8"));
    }
}
