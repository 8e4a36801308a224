//! Parses and formats list flag values as one CSV record. Double quotes escape commas.

const MISPLACED_QUOTE: &str = "extraneous or missing \" in quoted-field";

/// Parses a CSV record. Errors include the column number, as in Go's `encoding/csv`.
pub(crate) fn read(text: &str) -> Result<Vec<String>, String> {
    if text.is_empty() {
        return Ok(Vec::new());
    }

    let mut values = Vec::new();
    let mut rest = text;
    loop {
        let (value, after) = match rest.strip_prefix('"') {
            Some(inside) => read_quoted(text, inside)?,
            None => read_bare(text, rest)?,
        };
        values.push(value);

        match after.strip_prefix(',') {
            Some(next) => rest = next,
            None if after.is_empty() => return Ok(values),
            None => return Err(parse_error(text.len() - after.len(), MISPLACED_QUOTE)),
        }
    }
}

/// Reads an unquoted field from `rest`, a suffix of `record`. Also returns the text after it.
fn read_bare<'a>(record: &str, rest: &'a str) -> Result<(String, &'a str), String> {
    let (field, after) = rest.split_at(rest.find(',').unwrap_or(rest.len()));
    if let Some(mark) = field.find('"') {
        let start = record.len() - rest.len();
        return Err(parse_error(start + mark + 1, "bare \" in non-quoted-field"));
    }
    Ok((field.to_owned(), after))
}

/// Reads a quoted field from `inside`, the suffix of `record` after the opening quote. Also returns
/// the text after the closing quote.
fn read_quoted<'a>(record: &str, mut inside: &'a str) -> Result<(String, &'a str), String> {
    let mut value = String::new();
    loop {
        let Some((part, after)) = inside.split_once('"') else {
            return Err(parse_error(record.len() + 1, MISPLACED_QUOTE));
        };
        value.push_str(part);

        // A doubled quote is a literal quote.
        let Some(after_pair) = after.strip_prefix('"') else { return Ok((value, after)) };
        value.push('"');
        inside = after_pair;
    }
}

fn parse_error(column: usize, what: &str) -> String {
    format!("parse error on line 1, column {column}: {what}")
}

/// Formats `values` as a CSV record that [`read`] can parse.
pub(crate) fn write(values: &[String]) -> String {
    let quote = |value: &String| {
        if value.contains([',', '"', '\n']) || value.starts_with(' ') {
            format!("\"{}\"", value.replace('"', "\"\""))
        } else {
            value.clone()
        }
    };
    let values: Vec<String> = values.iter().map(quote).collect();
    values.join(",")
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
    fn errors_name_the_column() {
        let error = |text| read(text).unwrap_err();
        let quoted = "extraneous or missing \" in quoted-field";
        assert_eq!(
            error("\"127.0.0.1:23790"),
            format!("parse error on line 1, column 17: {quoted}")
        );
        assert_eq!(error("\"a\"b"), format!("parse error on line 1, column 3: {quoted}"));
        assert_eq!(error("a\"b"), "parse error on line 1, column 2: bare \" in non-quoted-field");
    }
}
