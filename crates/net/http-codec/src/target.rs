//! Request targets, which Go parses more leniently than the `http` crate.

use bytes::Bytes;

/// Percent-encodes the bytes that Go takes literally, but that `http` rejects or, for `#`, treats
/// as the start of a fragment. Handlers decode them again.
pub(crate) fn escape(target: Bytes) -> Bytes {
    let needs_escape = |byte: &u8| !byte.is_ascii() || b"\"#<>`".contains(byte);
    if !target.iter().any(needs_escape) {
        return target;
    }
    let mut escaped = Vec::with_capacity(target.len());
    for byte in &target {
        if needs_escape(byte) {
            escaped.extend_from_slice(format!("%{byte:02X}").as_bytes());
        } else {
            escaped.push(*byte);
        }
    }
    escaped.into()
}

#[cfg(test)]
mod tests {
    use http::Uri;

    use super::*;

    #[test]
    fn every_visible_byte_survives_in_path_and_query() {
        for byte in (b'!'..=0xff).filter(|byte| ![b'?', 0x7f].contains(byte)) {
            let target = escape(Bytes::from(vec![b'/', byte, b'?', byte]));
            let uri = Uri::from_maybe_shared(target).unwrap_or_else(|_| panic!("{byte:#x}"));
            let forms = [char::from(byte).to_string(), format!("%{byte:02X}")];
            assert!(forms.iter().any(|it| *it == uri.path()[1..] && Some(&**it) == uri.query()));
        }
    }
}
