//! Tests a build with `--no-default-features`.

#![cfg(not(any(feature = "console", feature = "s3", feature = "telemetry")))]

use quoin_client::Client;
use quoin_embed::Builder;

#[tokio::test]
async fn server_stores_keys() {
    let server = Builder::in_memory().start().unwrap();
    let kv = Client::connect_to([server.endpoint()]).unwrap().kv();

    kv.put("greeting", "hello").await.unwrap();
    assert_eq!(kv.get("greeting").await.unwrap().unwrap().value, "hello");
}

#[test]
fn flag_of_a_missing_feature_names_it() {
    for (flag, value, feature) in [
        ("enable-console", "true", "console"),
        ("enable-distributed-tracing", "true", "telemetry"),
        ("backup-to", "s3://bucket", "s3"),
        ("witness", "s3://bucket", "s3"),
    ] {
        let error = Builder::temporary().set(flag, value).start().unwrap_err().to_string();
        let expected = format!("--{flag} needs a build with the Cargo feature `{feature}`");
        assert!(error.contains(&expected), "{error}");
    }
}
