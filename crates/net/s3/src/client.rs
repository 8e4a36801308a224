//! Builds the S3 clients.
//!
//! S3-compatible servers differ, so the clients rely on few features:
//! - Objects are deleted individually, because some servers lack `DeleteObjects`.
//! - Uploads carry a checksum header, which buckets with Object Lock require. Some servers reject
//!   the header, so a fallback client omits it.
//! - An `http://` endpoint works on a machine without CA certificates.

use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::{BackoffConfig, ClientConfigKey, RetryConfig};

use crate::{Error, S3Clients};

/// High enough that the retry timeout is always reached first, even with the shortest backoff.
const RETRIES_MAX: usize = 1000;
const BACKOFF_MAX: Duration = Duration::from_secs(3);

/// Builds the clients from the environment without contacting the server. They retry 5xx, 429 and
/// connection errors until `retry_timeout` has elapsed, or never if it is `None`.
///
/// # Errors
/// Fails if a variable is invalid, or if HTTPS is needed and there are no CA certificates.
pub fn clients(bucket: &str, retry_timeout: Option<Duration>) -> Result<S3Clients, Error> {
    clients_with(AmazonS3Builder::from_env(), bucket, retry_timeout)
}

/// Like [`clients`], but takes the settings from `builder`.
///
/// # Errors
/// See [`clients`].
pub fn clients_with(
    builder: AmazonS3Builder,
    bucket: &str,
    retry_timeout: Option<Duration>,
) -> Result<S3Clients, Error> {
    // The HTTP client uses the process-wide crypto provider, which may already be installed.
    if !quoin_critical_task::is_embedded() {
        rustls::crypto::aws_lc_rs::default_provider().install_default().ok();
    } else if rustls::crypto::CryptoProvider::get_default().is_none() {
        let reason = "to use S3, the application must install a default rustls CryptoProvider";
        return Err(Error::Settings(reason.to_owned()));
    }
    check_variables(&builder).map_err(Error::Settings)?;

    let backoff = BackoffConfig { max_backoff: BACKOFF_MAX, ..BackoffConfig::default() };
    let retry = match retry_timeout {
        Some(retry_timeout) => RetryConfig { backoff, max_retries: RETRIES_MAX, retry_timeout },
        None => RetryConfig { backoff, max_retries: 0, retry_timeout: Duration::ZERO },
    };

    let builder = builder.with_bucket_name(bucket).with_retry(retry).with_disable_bulk_delete(true);
    let checked = match builder.get_config_value(&AmazonS3ConfigKey::Checksum) {
        Some(_) => builder.clone(),
        None => builder.clone().with_checksum_algorithm(Checksum::SHA256),
    };
    Ok(S3Clients {
        with_checksum: Arc::new(build(checked)?),
        without_checksum: Arc::new(build(builder)?),
    })
}

fn build(builder: AmazonS3Builder) -> Result<AmazonS3, Error> {
    // Try the system CA certificates first, even for a plain HTTP endpoint, because credentials may
    // come from an HTTPS service.
    let error = match builder.clone().build() {
        Ok(client) => return Ok(client),
        Err(error) => Error::from(error),
    };
    let is_plain = endpoint(&builder).is_some_and(|url| url.starts_with("http://"));
    let no_certificates = AmazonS3ConfigKey::Client(ClientConfigKey::NoSystemCertificates);
    match builder.with_config(no_certificates, "true").build() {
        Ok(client) if is_plain => Ok(client),
        Ok(_) => Err(Error::Settings(format!(
            "S3 over HTTPS needs CA certificates; install them, or name a file with SSL_CERT_FILE \
             ({error})"
        ))),
        Err(_) => Err(error),
    }
}

fn endpoint(builder: &AmazonS3Builder) -> Option<String> {
    let value = |key| builder.get_config_value(&key);
    value(AmazonS3ConfigKey::S3Endpoint).or(value(AmazonS3ConfigKey::Endpoint))
}

/// Validates the `AWS_*` variables up front. `object_store` would detect these mistakes only on the
/// first request, and would panic on some.
fn check_variables(builder: &AmazonS3Builder) -> Result<(), String> {
    use AmazonS3ConfigKey::{AccessKeyId, Client, Endpoint, Region, S3Endpoint, Token};
    let value = |key| builder.get_config_value(&key);
    for key in [AccessKeyId, Endpoint, Region, S3Endpoint, Token] {
        if value(key).is_some_and(|text| !text.bytes().all(|byte| byte.is_ascii_graphic())) {
            let name = key.as_ref().to_uppercase();
            return Err(format!(
                "{name} contains a space, a line break or another invalid character"
            ));
        }
    }
    let Some(endpoint) = endpoint(builder) else { return Ok(()) };
    let allows_http = value(Client(ClientConfigKey::AllowHttp)).is_some_and(|it| it != "false");
    let is_allowed =
        endpoint.starts_with("https://") || (allows_http && endpoint.starts_with("http://"));
    if is_allowed && reqwest::Url::parse(&endpoint).is_ok() {
        return Ok(());
    }
    Err("AWS_ENDPOINT_URL must be an https:// URL, or http:// with AWS_ALLOW_HTTP=true".to_owned())
}
