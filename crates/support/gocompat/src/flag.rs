//! The argument syntax of Go's `flag` package.

/// Splits `-name`, `--name` or either with `=value` into the name and the value.
///
/// # Errors
/// Returns Go's text if the argument is malformed.
pub fn split_flag(argument: &str) -> Result<(&str, Option<&str>), String> {
    let flag = argument.strip_prefix("--").or(argument.strip_prefix('-')).unwrap_or_default();
    if flag.is_empty() || flag.starts_with(['-', '=']) {
        return Err(format!("bad flag syntax: {argument}"));
    }
    Ok(flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value))))
}
