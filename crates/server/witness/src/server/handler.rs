//! Handles one request of the API that `protocol` describes.

use std::sync::Mutex;

use bytes::Bytes;
use http::header::{CACHE_CONTROL, ETAG, IF_MATCH, IF_NONE_MATCH};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use quoin_log as log;

use super::files::{RecordFiles, RecordFilesError};
use crate::protocol::{RECORDS_PATH, VALUE_BYTES_MAX, WITNESS_HEADER, is_name};

type WitnessResponse = Response<Full<Bytes>>;

pub(super) async fn respond(
    files: &Mutex<RecordFiles>,
    request: Request<Incoming>,
) -> WitnessResponse {
    let (head, body) = request.into_parts();
    if head.uri.path() == "/health" {
        return plain(StatusCode::OK, "{\"health\":\"true\"}\n");
    }
    let Some(name) = head.uri.path().strip_prefix(RECORDS_PATH) else {
        return plain(StatusCode::NOT_FOUND, "unknown path\n");
    };

    let mut response = match Limited::new(body, VALUE_BYTES_MAX).collect().await {
        Err(error) if error.is::<LengthLimitError>() => {
            plain(StatusCode::PAYLOAD_TOO_LARGE, "the record is too large\n")
        }
        Err(_) => plain(StatusCode::BAD_REQUEST, "the request body is incomplete\n"),
        Ok(_) if !is_name(name) => plain(StatusCode::BAD_REQUEST, "invalid record name\n"),
        Ok(body) => {
            let mut files = files.lock().expect("a panic stops the server");
            let result = execute(&mut files, name, &head, &body.to_bytes());
            result.unwrap_or_else(|error| failed(name, &error))
        }
    };

    response.headers_mut().insert(WITNESS_HEADER, HeaderValue::from_static("1"));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

fn execute(
    files: &mut RecordFiles,
    name: &str,
    head: &Parts,
    value: &[u8],
) -> Result<WitnessResponse, RecordFilesError> {
    let Parts { method, headers, .. } = head;
    let is_conditional = headers.contains_key(IF_MATCH) || headers.contains_key(IF_NONE_MATCH);
    if is_conditional && method != Method::GET {
        let current = files.read(name)?;
        if !conditions_hold(headers, current.as_ref().map(|record| record.etag.as_str())) {
            return Ok(plain(StatusCode::PRECONDITION_FAILED, "the condition does not hold\n"));
        }
    }

    Ok(match *method {
        Method::GET => match files.read(name)? {
            Some(record) => tagged(plain(StatusCode::OK, record.value), &record.etag),
            None => plain(StatusCode::NOT_FOUND, "no such record\n"),
        },
        Method::PUT if is_conditional => {
            tagged(plain(StatusCode::NO_CONTENT, ""), &files.write(name, value)?)
        }
        Method::PUT => plain(StatusCode::PRECONDITION_REQUIRED, "use If-Match or If-None-Match\n"),
        Method::DELETE => {
            files.delete(name)?;
            plain(StatusCode::NO_CONTENT, "")
        }
        _ => plain(StatusCode::METHOD_NOT_ALLOWED, "use GET, PUT or DELETE\n"),
    })
}

/// Evaluates `If-Match` and `If-None-Match` for a record with this `ETag`, or a missing one.
fn conditions_hold(headers: &HeaderMap, etag: Option<&str>) -> bool {
    let lists_record = |header| {
        let lines = headers.get_all(header).into_iter().filter_map(|line| line.to_str().ok());
        let mut tags = lines.flat_map(|line| line.split(',')).map(str::trim);
        etag.is_some_and(|etag| tags.any(|tag| tag == "*" || tag == etag))
    };
    (!headers.contains_key(IF_MATCH) || lists_record(IF_MATCH)) && !lists_record(IF_NONE_MATCH)
}

fn failed(name: &str, error: &RecordFilesError) -> WitnessResponse {
    log::warn!("a witness request failed",
        "record" => name.to_owned(), "error" => error.to_string());
    let status = match error {
        RecordFilesError::Full => StatusCode::INSUFFICIENT_STORAGE,
        RecordFilesError::Unsupported(_)
        | RecordFilesError::Io(_)
        | RecordFilesError::Halted(_) => StatusCode::INTERNAL_SERVER_ERROR,
    };
    plain(status, format!("{error}\n"))
}

fn plain(status: StatusCode, body: impl Into<Bytes>) -> WitnessResponse {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response
}

fn tagged(mut response: WitnessResponse, etag: &str) -> WitnessResponse {
    let etag = HeaderValue::from_str(etag).expect("an ETag is hex digits in quotes");
    response.headers_mut().insert(ETAG, etag);
    response
}
