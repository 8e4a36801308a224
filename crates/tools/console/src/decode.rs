//! `POST /console/decode`: a value of Kubernetes in, YAML out.
//!
//! The page sends a value that it has already been allowed to read, so no user is needed. In return
//! anybody who reaches the port can call this, and the bounds are tight: one thread, and a few
//! small requests at a time.

use bytes::Bytes;
use hyper::body::Body as HttpBody;
use quoin_kubernetes::Content;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::Status;

use crate::message::{BoxError, read_body};

/// The largest value; `page/value.js` has the same number. While it is decoded, a crafted value
/// takes some hundred times its size.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// The largest response.
const YAML_BYTES_MAX: usize = 2 << 20;
/// Requests between their first byte and the last byte of their response.
const REQUESTS_MAX: usize = 8;

static REQUESTS: Semaphore = Semaphore::const_new(REQUESTS_MAX);
static DECODER: Semaphore = Semaphore::const_new(1);

/// A response that counts towards [`REQUESTS_MAX`] until it has been sent.
struct Counted {
    yaml: String,
    _permit: SemaphorePermit<'static>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        self.yaml.as_bytes()
    }
}

/// Returns the YAML for the value in a request body.
pub(crate) async fn handle<B>(body: B) -> Result<Bytes, Status>
where
    B: HttpBody<Data = Bytes>,
    B::Error: Into<BoxError>,
{
    let busy = |_| Status::resource_exhausted("too many values are being decoded; try again");
    let permit = REQUESTS.try_acquire().map_err(busy)?;
    let value = read_body(body, VALUE_BYTES_MAX).await?;
    let turn = DECODER.acquire().await;
    // The thread owns both permits: it keeps running if the client goes away.
    let decoded = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        let yaml = to_yaml(&value).map_err(Status::invalid_argument)?;
        Ok(Bytes::from_owner(Counted { yaml, _permit: permit }))
    });
    decoded.await.map_err(|error| Status::internal(error.to_string()))?
}

fn to_yaml(value: &[u8]) -> Result<String, String> {
    let content = quoin_kubernetes::open(value).map_err(|refusal| refusal.to_string())?;
    let Content::Object { node, has_unknown_fields } = content else {
        return Err("the value is not an object of Kubernetes".to_owned());
    };
    let mut yaml = node.to_yaml();
    if yaml.len() > YAML_BYTES_MAX {
        return Err("the object is too large to show here; use etcdctl get -o yaml".to_owned());
    }
    if has_unknown_fields {
        yaml.insert_str(0, "# Fields that are newer than this release are not shown.\n");
    }
    Ok(yaml)
}

#[cfg(test)]
mod tests {
    use http_body_util::Full;
    use tonic::Code;

    use super::*;

    async fn decode(value: &str) -> Result<Bytes, Code> {
        handle(Full::new(Bytes::from(value.to_owned()))).await.map_err(|status| status.code())
    }

    #[tokio::test]
    async fn requests_responses_and_their_number_are_bounded() {
        let large = format!(r#"{{"a":"{}"}}"#, "x".repeat(VALUE_BYTES_MAX));
        // Short, but each of its items is indented by 180 columns.
        let deep = format!("{}[{}1]{}", r#"{"a":"#.repeat(90), "1,".repeat(20_000), "}".repeat(90));
        for refused in [&large, &deep, "text", "k8s\0\n"] {
            assert_eq!(decode(refused).await, Err(Code::InvalidArgument));
        }
        let mut unsent = Vec::new();
        for _ in 0..REQUESTS_MAX {
            unsent.push(decode("{}").await.unwrap());
        }
        assert_eq!(decode("{}").await, Err(Code::ResourceExhausted));
        unsent.pop();
        assert_eq!(decode(r#"{"a":1}"#).await, Ok("a: 1\n".into()));
    }
}
