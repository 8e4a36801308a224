//! Server side of lease request forwarding.

use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};

use super::{LeaseRejection, LeaseRequest, PROTOBUF};
use crate::inbound::Inbound;
use crate::limits;
use crate::response::{PeerBody, text_response};

/// Handles a lease request that a peer forwarded.
pub(crate) async fn respond(
    inbound: &dyn Inbound,
    request: Request<Incoming>,
) -> Response<PeerBody> {
    if request.method() != Method::POST {
        return text_response(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    }

    let path = request.uri().path().to_owned();
    let body = Limited::new(request.into_body(), limits::LEASE_REQUEST_BYTES).collect();
    // Without a timeout, an unfinished request body would hold a peer connection slot forever.
    let body = match tokio::time::timeout(limits::IO_DEADLINE, body).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            return text_response(StatusCode::PAYLOAD_TOO_LARGE, "request body too large");
        }
        Ok(Err(_)) | Err(_) => {
            return text_response(StatusCode::BAD_REQUEST, "error reading body");
        }
    };
    let Some(lease_request) = LeaseRequest::decode(&path, body) else {
        return text_response(StatusCode::BAD_REQUEST, "error unmarshalling request");
    };

    match inbound.lease(lease_request).await {
        Ok(Some(reply)) => {
            let encoded = lease_request.encode_response(reply);
            let mut response = Response::new(PeerBody::from(encoded));
            response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(PROTOBUF));
            response
        }
        Ok(None) => text_response(StatusCode::NOT_FOUND, "lease not found"),
        Err(refusal) => error_response(lease_request, &refusal),
    }
}

fn error_response(lease_request: LeaseRequest, refusal: &LeaseRejection) -> Response<PeerBody> {
    // etcd returns different status codes for the same error on the two paths.
    let status = match (refusal, lease_request) {
        (LeaseRejection::Timeout, _) => StatusCode::REQUEST_TIMEOUT,
        (LeaseRejection::NotPrimary, LeaseRequest::Time { .. }) => {
            StatusCode::INTERNAL_SERVER_ERROR
        }
        (LeaseRejection::NotPrimary, LeaseRequest::Renew(_)) | (LeaseRejection::Failed(_), _) => {
            StatusCode::BAD_REQUEST
        }
    };
    text_response(status, &refusal.to_string())
}
