//! Shell quoting for suggested commands. Keys and endpoints are untrusted, and users paste these
//! commands into a shell.

/// Quotes `bytes` as a single shell word that contains only printable ASCII.
pub fn shell_quote(bytes: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/._-:=@%+,".contains(byte);
    let is_shown = |byte: &u8| matches!(byte, b' '..=b'~') && *byte != b'\'';
    let text: String = bytes.iter().map(|&byte| char::from(byte)).collect();
    if !bytes.is_empty() && bytes.iter().all(is_plain) {
        return text;
    }
    if bytes.iter().all(is_shown) {
        return format!("'{text}'");
    }
    let escaped = bytes.iter().map(|byte| match byte {
        b'\\' => "\\\\".to_owned(),
        byte if is_shown(byte) => char::from(*byte).to_string(),
        // Always use three octal digits, so that a following digit is not read as part of the
        // escape.
        byte => format!("\\{byte:03o}"),
    });
    format!("$'{}'", escaped.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_metacharacters_and_control_bytes_are_quoted() {
        for (bytes, expected) in [
            (&b"/registry/pods"[..], "/registry/pods"),
            (b"", "''"),
            (b"a b; rm -rf $HOME", "'a b; rm -rf $HOME'"),
            (b"it's\\", "$'it\\047s\\\\'"),
            (b"\x1b[2J\xc3\xa4\n1", "$'\\033[2J\\303\\244\\0121'"),
        ] {
            assert_eq!(shell_quote(bytes), expected);
        }
    }
}
