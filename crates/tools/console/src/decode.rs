//! `POST /console/decode`: converts a stored Kubernetes value to YAML.
//!
//! The page sends a value that it has already read, so the endpoint needs no authentication.
//! Because any client that reaches the port can call it, the limits are tight: one thread and a few
//! small requests at a time.

use bytes::Bytes;
use hyper::body::Body as HttpBody;
use quoin_kubernetes::DecodedValue;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::Status;

use crate::message::{BoxError, read_body};

/// Maximum size of a value; `page/value.js` has the same limit. Decoding a crafted value takes a
/// few hundred times its size in memory.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// Maximum size of a response.
const YAML_BYTES_MAX: usize = 2 << 20;
/// Maximum number of concurrent requests. A request counts until its response is fully sent.
const REQUESTS_MAX: usize = 8;

static REQUESTS: Semaphore = Semaphore::const_new(REQUESTS_MAX);
static DECODER: Semaphore = Semaphore::const_new(1);

/// A response body that counts toward [`REQUESTS_MAX`] until it has been sent.
struct PermitBody {
    yaml: String,
    _permit: SemaphorePermit<'static>,
}

impl AsRef<[u8]> for PermitBody {
    fn as_ref(&self) -> &[u8] {
        self.yaml.as_bytes()
    }
}

/// Converts the Kubernetes value in the request body to YAML.
pub(crate) async fn handle<B>(body: B) -> Result<Bytes, Status>
where
    B: HttpBody<Data = Bytes>,
    B::Error: Into<BoxError>,
{
    let busy = |_| Status::resource_exhausted("too many values are being decoded; try again");
    let permit = REQUESTS.try_acquire().map_err(busy)?;
    let value = read_body(body, VALUE_BYTES_MAX).await?;
    let decoder_permit = DECODER.acquire().await;
    // The blocking task owns both permits because it keeps running if the client disconnects.
    let decoded = tokio::task::spawn_blocking(move || {
        let _decoder_permit = decoder_permit;
        let yaml = to_yaml(&value).map_err(Status::invalid_argument)?;
        Ok(Bytes::from_owner(PermitBody { yaml, _permit: permit }))
    });
    decoded.await.map_err(|error| Status::internal(error.to_string()))?
}

fn to_yaml(value: &[u8]) -> Result<String, String> {
    let content = quoin_kubernetes::open(value).map_err(|error| error.to_string())?;
    let DecodedValue::Object { node, has_unknown_fields } = content else {
        return Err("the value is not a Kubernetes object".to_owned());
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
    async fn request_size_response_size_and_concurrency_are_limited() {
        let large = format!(r#"{{"a":"{}"}}"#, "x".repeat(VALUE_BYTES_MAX));
        // The input is short, but the YAML indents each item by 180 columns.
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
