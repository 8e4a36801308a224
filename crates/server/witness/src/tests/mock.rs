//! Both clients against a loopback mock that speaks enough of S3 and of the witness API, and that
//! can misbehave.

use std::assert_matches;
use std::sync::Arc;

use bytes::Bytes;
use http::request::Parts;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use object_store::aws::AmazonS3Builder;
use parking_lot::Mutex;
use quoin_peer::Dialer;
use tokio::net::TcpListener;

use crate::protocol::WITNESS_HEADER;
use crate::{Error, Store};

const NO_SUCH_KEY: &str = "<Error><Code>NoSuchKey</Code></Error>";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum MockFlaw {
    #[default]
    None,
    IgnoresIfNoneMatch,
    IgnoresIfMatch,
    IgnoresIfMatchWhenMissing,
    DropsUpdates,
    RequiresChecksum,
    WantsUnquoted,
    /// Rejects every quoted `If-Match`, and ignores any other.
    IgnoresUnquoted,
    /// Responds to every request with this status and body, and without the witness header.
    Fails(u16, &'static str),
}

#[derive(Default)]
struct MockStore {
    flaw: MockFlaw,
    record: Option<Bytes>,
    connections: u32,
    requests: u32,
}

impl MockStore {
    fn respond(&mut self, head: &Parts, body: Bytes) -> Response<Full<Bytes>> {
        self.requests += 1;
        if let MockFlaw::Fails(status, text) = self.flaw {
            return Response::builder().status(status).body(text.into()).unwrap();
        }
        let (status, body) = match (&head.method, &self.record) {
            (&Method::GET, Some(record)) => (200, record.clone()),
            (&Method::GET, None) => (404, NO_SUCH_KEY.into()),
            (&Method::PUT, _) => match self.put(head, body) {
                404 => (404, NO_SUCH_KEY.into()),
                status => (status, Bytes::new()),
            },
            _ => {
                self.record = None;
                (204, Bytes::new())
            }
        };
        let response = Response::builder().status(status).header(WITNESS_HEADER, "1");
        let response = response.header("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT");
        response.header("etag", self.etag()).body(body.into()).unwrap()
    }

    fn put(&mut self, head: &Parts, body: Bytes) -> u16 {
        let (flaw, exists) = (self.flaw, self.record.is_some());
        if flaw == MockFlaw::RequiresChecksum && !head.headers.contains_key("x-amz-checksum-sha256")
        {
            return 400;
        }
        match head.headers.get("if-match") {
            None if exists && flaw != MockFlaw::IgnoresIfNoneMatch => return 412,
            Some(_) if flaw == MockFlaw::IgnoresIfMatch => {}
            Some(tag) if flaw == MockFlaw::WantsUnquoted => {
                if *tag != self.etag().trim_matches('"') {
                    return 412;
                }
            }
            Some(tag) if flaw == MockFlaw::IgnoresUnquoted => {
                if tag.as_bytes().starts_with(b"\"") {
                    return 412;
                }
            }
            Some(_) if !exists && flaw == MockFlaw::IgnoresIfMatchWhenMissing => {}
            // S3 reports a missing object, where a witness reports a failed condition.
            Some(_) if !exists && head.uri.path().starts_with("/bucket/") => return 404,
            Some(tag) if *tag != self.etag() => return 412,
            Some(_) if flaw == MockFlaw::DropsUpdates => return 204,
            Some(_) | None => {}
        }
        self.record = Some(body);
        204
    }

    fn etag(&self) -> String {
        format!("\"{}\"", String::from_utf8_lossy(self.record.as_deref().unwrap_or_default()))
    }
}

/// Starts a mock, and returns it with an S3 client and a witness client.
async fn start(flaw: MockFlaw) -> (Arc<Mutex<MockStore>>, [Store; 2]) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let mock = Arc::new(Mutex::new(MockStore { flaw, ..MockStore::default() }));
    let shared = Arc::clone(&mock);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            shared.lock().connections += 1;
            let mock = Arc::clone(&shared);
            let service = service_fn(move |request| handle(Arc::clone(&mock), request));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    let settings = AmazonS3Builder::new().with_endpoint(&url).with_allow_http(true);
    let settings = settings.with_access_key_id("dummy").with_secret_access_key("dummy");
    let clients = |bucket: &str| quoin_s3::clients_with(settings, bucket, None);
    let bucket = Store::open_with("s3://bucket/path", Dialer::default(), clients).unwrap();
    (mock, [bucket, Store::open(&url, Dialer::default()).unwrap()])
}

async fn handle(
    mock: Arc<Mutex<MockStore>>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, !> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    Ok(mock.lock().respond(&head, body))
}

#[tokio::test]
async fn correct_store_passes_and_connections_are_reused() {
    let (mock, stores) = start(MockFlaw::None).await;
    for store in stores {
        store.verify("scratch").await.unwrap();
    }
    // The S3 client may dial before its previous connection is back in the pool.
    let mock = mock.lock();
    assert!(mock.connections <= 4 && mock.requests > 20, "{}", mock.connections);
}

#[tokio::test]
async fn verify_refuses_flawed_stores_and_cleans_up() {
    for (flaw, wanted) in [
        (MockFlaw::IgnoresIfNoneMatch, "ignored If-None-Match"),
        (MockFlaw::IgnoresIfMatch, "overwrote a newer record"),
        (MockFlaw::IgnoresIfMatchWhenMissing, "recreated a deleted record"),
        (MockFlaw::DropsUpdates, "did not return the last accepted write"),
    ] {
        let (mock, stores) = start(flaw).await;
        for store in stores {
            let error = store.verify("scratch").await.unwrap_err();
            assert_matches!(error, Error::Unsuitable { .. }, "{error}");
            assert!(error.to_string().contains(wanted), "{error}");
            assert_eq!(mock.lock().record, None);
        }
    }
}

#[tokio::test]
async fn bucket_with_object_lock_gets_checksums() {
    let (_, [bucket, _]) = start(MockFlaw::RequiresChecksum).await;
    bucket.verify("scratch").await.unwrap();
}

#[tokio::test]
async fn failures_are_errors_and_are_not_retried() {
    let (mock, stores) = start(MockFlaw::None).await;
    stores[0].write("a", "1".into(), None).await.unwrap();
    let (_, version) = stores[0].read("a").await.unwrap().unwrap();
    for flaw in [
        MockFlaw::Fails(404, "<h1>Not Found</h1>"),
        MockFlaw::Fails(404, "<Error><Code>NoSuchBucket</Code></Error>"),
        MockFlaw::Fails(409, "<Error><Code>ConditionalRequestConflict</Code></Error>"),
        MockFlaw::Fails(429, ""),
        MockFlaw::Fails(503, ""),
    ] {
        for store in &stores {
            *mock.lock() = MockStore { flaw, ..MockStore::default() };
            store.read("a").await.unwrap_err();
            store.write("a", "2".into(), None).await.unwrap_err();
            store.write("a", "2".into(), Some(&version)).await.unwrap_err();
            store.delete("a").await.unwrap_err();
            assert_eq!(mock.lock().requests, 4, "{flaw:?}");
        }
    }
}

#[tokio::test]
async fn unquoted_etag_is_used_only_if_it_is_enforced() {
    for (flaw, is_safe) in [(MockFlaw::WantsUnquoted, true), (MockFlaw::IgnoresUnquoted, false)] {
        let (_, [bucket, _]) = start(flaw).await;
        assert_eq!(bucket.verify("scratch").await.is_ok(), is_safe);

        bucket.write("a", "1".into(), None).await.unwrap();
        let (_, version) = bucket.read("a").await.unwrap().unwrap();
        assert_eq!(bucket.write("a", "2".into(), Some(&version)).await, Ok(is_safe));
    }
}

#[tokio::test]
async fn denied_read_names_the_list_permission() {
    let denied = MockFlaw::Fails(403, "<Error><Code>AccessDenied</Code></Error>");
    let (_, [bucket, _]) = start(denied).await;
    let error = bucket.read("a").await.unwrap_err().to_string();
    assert!(error.contains("s3:ListBucket"), "{error}");
}
