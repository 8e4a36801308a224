//! `POST /console/decode`: converts a stored Kubernetes value to YAML.

use quoin_kubernetes::DecodedValue;

use crate::worker::BoundedWorker;

/// Maximum size of a value; `page/value.js` has the same limit. Decoding a crafted value takes a
/// few hundred times its size in memory.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// Maximum size of a response.
const YAML_BYTES_MAX: usize = 2 << 20;

pub(crate) static DECODER: BoundedWorker = BoundedWorker::new(VALUE_BYTES_MAX, to_yaml);

fn to_yaml(value: &[u8]) -> Result<String, String> {
    let plain = quoin_kubernetes::decompress(value, VALUE_BYTES_MAX);
    let plain = plain.map_err(|error| error.to_string())?;
    let content = quoin_kubernetes::open(&plain).map_err(|error| error.to_string())?;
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
    use bytes::Bytes;
    use http_body_util::Full;
    use tonic::Code;

    use super::*;
    use crate::worker::REQUESTS_MAX;

    async fn decode(value: &str) -> Result<Bytes, Code> {
        DECODER.run(Full::new(Bytes::from(value.to_owned()))).await.map_err(|status| status.code())
    }

    #[test]
    fn compressed_object_is_shown() {
        let frame = b"\0k8s\x01\xab\xbd\xc3\x59\x07\xab\x56\x4a\x54\xb2\x32\xac\x05\x00";
        assert_eq!(to_yaml(frame), Ok("a: 1\n".to_owned()));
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
