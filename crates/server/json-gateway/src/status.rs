//! How a call failed, in JSON and as a status of HTTP.

use quoin_gocompat::json_string;

/// Returns the status of HTTP for a code of gRPC.
pub fn http_status(code: i32) -> u16 {
    match code {
        0 => 200,
        // The client has closed the request.
        1 => 499,
        // Invalid argument, failed precondition, out of range.
        3 | 9 | 11 => 400,
        4 => 504,
        5 => 404,
        // Already exists, aborted.
        6 | 10 => 409,
        7 => 403,
        8 => 429,
        12 => 501,
        14 => 503,
        16 => 401,
        // Unknown, internal, data loss, and what nobody knows.
        _ => 500,
    }
}

/// Returns the body of a call that failed.
pub fn status_json(code: i32, message: &str) -> String {
    let mut fields = Vec::new();
    if code != 0 {
        fields.push(format!("\"code\":{code}"));
    }
    if !message.is_empty() {
        fields.push(format!("\"message\":{}", json_string(message.as_bytes())));
    }
    format!("{{{}}}", fields.join(","))
}

/// Returns the last line of a stream that failed.
pub fn stream_error_json(code: i32, message: &str) -> String {
    format!("{{\"error\":{}}}\n", status_json(code, message))
}
