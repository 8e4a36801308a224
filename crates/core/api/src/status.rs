//! Writes the status of an RPC with the bytes that grpc-go uses.
//!
//! tonic also escapes spaces and punctuation, and omits an empty message. Both spellings are valid,
//! but some clients compare the fields without decoding them.

use std::fmt::Write as _;

use tonic::Status;
use tonic::codegen::http::{HeaderMap, HeaderValue, Response};

const MESSAGE: &str = "grpc-message";

/// Returns the trailers that complete an RPC with `status`.
#[must_use]
pub fn status_trailers(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).expect("tonic escapes the message and the details");
    trailers.insert(MESSAGE, encode(status.message()));
    trailers
}

/// Returns a response without messages, whose headers have `status`.
#[must_use]
pub fn status_response<B: Default>(status: Status) -> Response<B> {
    let message = encode(status.message());
    let mut response = status.into_http();
    response.headers_mut().insert(MESSAGE, message);
    response
}

/// Rewrites the status that tonic's server has put into `fields`, if there is one.
pub fn rewrite_status(fields: &mut HeaderMap) {
    if let Some(status) = Status::from_header_map(fields) {
        fields.insert(MESSAGE, encode(status.message()));
    }
}

/// Escapes `%` and the bytes that are not printable ASCII.
fn encode(message: &str) -> HeaderValue {
    let mut text = String::with_capacity(message.len());
    for byte in message.bytes() {
        if (b' '..=b'~').contains(&byte) && byte != b'%' {
            text.push(char::from(byte));
        } else {
            write!(text, "%{byte:02X}").expect("writing to a string cannot fail");
        }
    }
    HeaderValue::try_from(text).expect("the text is printable ASCII")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_has_the_spelling_of_grpc_go() {
        for (message, field) in
            [("", ""), ("a: \"b\" {c}", "a: \"b\" {c}"), ("%\n\u{e9}", "%25%0A%C3%A9")]
        {
            let status = Status::not_found(message);
            let mut rewritten = status.clone().into_http::<()>().headers().clone();
            rewrite_status(&mut rewritten);

            let response = status_response::<()>(status.clone());
            for fields in [&status_trailers(&status), response.headers(), &rewritten] {
                assert_eq!(fields[MESSAGE], field);
                assert_eq!(Status::from_header_map(fields).unwrap().message(), message);
            }
        }
    }
}
