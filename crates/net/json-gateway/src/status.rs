//! Converts gRPC errors to HTTP status codes and JSON bodies.

use quoin_gocompat::json_string;

/// Returns the HTTP status for a gRPC status code.
pub fn http_status(code: i32) -> u16 {
    match code {
        0 => 200,
        // Canceled: "client closed request".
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
        // Unknown, internal, data loss and unrecognized codes.
        _ => 500,
    }
}

/// Returns the JSON body for a failed unary RPC.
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

/// Returns the final JSON line of a failed stream.
///
/// It repeats the code as `grpc_code`, as etcd 3.4 and 3.5 name it. Without that field, Patroni 3.0
/// does not retry a failed renewal, and demotes its primary.
pub fn stream_error_json(code: i32, message: &str) -> String {
    let message = json_string(message.as_bytes());
    format!("{{\"error\":{{\"code\":{code},\"grpc_code\":{code},\"message\":{message}}}}}\n")
}
