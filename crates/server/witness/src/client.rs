//! The client of a witness store. It validates requests and passes them to `bucket` (S3) or
//! `remote` (`etcd witness`). `verify` tests a store before it is trusted.

mod bucket;
mod remote;
mod verify;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quoin_peer::Dialer;
use quoin_s3::S3Clients;
use quoin_socket::BoxFuture;

use crate::error::Error;
use crate::protocol::{VALUE_BYTES_MAX, is_name};
use crate::url::WitnessUrl;
use bucket::BucketClient;
use remote::RemoteClient;

/// The time limit of one read, write or deletion.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A store of records. Clones share their connections.
///
/// The methods must run on Tokio and are cancel-safe.
#[derive(Clone, Debug)]
pub struct Store {
    url: Arc<str>,
    backend: Arc<StoreBackend>,
}

/// Identifies the content of a record: its `ETag`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version(String);

#[derive(Debug)]
enum StoreBackend {
    Bucket(BucketClient),
    Remote(RemoteClient),
}

impl Store {
    /// Creates a client without contacting the store. `dialer` connects to an `etcd witness`
    /// server; S3 uses the `AWS_*` environment variables.
    ///
    /// # Errors
    /// Fails if the URL or the S3 settings are invalid.
    pub fn open(url: &str, dialer: Dialer) -> Result<Self, Error> {
        Self::open_with(url, dialer, |bucket| quoin_s3::clients(bucket, None))
    }

    pub(crate) fn open_with(
        url: &str,
        dialer: Dialer,
        s3_clients: impl FnOnce(&str) -> Result<S3Clients, quoin_s3::Error>,
    ) -> Result<Self, Error> {
        let backend = match WitnessUrl::parse(url)? {
            WitnessUrl::S3(location) => {
                let clients = s3_clients(&location.bucket);
                let clients = clients.map_err(|error| Error::Settings(error.to_string()))?;
                StoreBackend::Bucket(BucketClient::new(clients, location.prefix))
            }
            WitnessUrl::Server(address) => {
                StoreBackend::Remote(RemoteClient::new(url, address.authority, dialer))
            }
        };
        Ok(Self { url: url.into(), backend: Arc::new(backend) })
    }

    /// Reads a record. Returns `None` only if the store reports that the record does not exist.
    ///
    /// # Errors
    /// Fails if the name is invalid or the request fails, including if the bucket is missing or
    /// the server is not a witness.
    pub fn read<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Option<(Bytes, Version)>, Error>> {
        Box::pin(async move {
            check_name(name)?;
            match &*self.backend {
                StoreBackend::Bucket(bucket) => self.run(bucket.read(name)).await,
                StoreBackend::Remote(remote) => self.run(remote.read(name)).await,
            }
        })
    }

    /// Writes a record if its version is `expected`, or creates it if `expected` is `None` and it
    /// does not exist. Returns false if that condition does not hold. Never retries.
    ///
    /// # Errors
    /// Fails if the name or size is invalid, or if the request fails. A failed or canceled request
    /// may take effect, even later.
    pub fn write<'a>(
        &'a self,
        name: &'a str,
        value: Bytes,
        expected: Option<&'a Version>,
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            check_name(name)?;
            if value.len() > VALUE_BYTES_MAX {
                return Err(Error::TooLarge(value.len()));
            }
            match &*self.backend {
                StoreBackend::Bucket(bucket) => self.run(bucket.write(name, value, expected)).await,
                StoreBackend::Remote(remote) => self.run(remote.write(name, value, expected)).await,
            }
        })
    }

    /// Deletes a record. A missing record is not an error.
    ///
    /// # Errors
    /// Fails if the name is invalid or the request fails.
    pub fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            check_name(name)?;
            match &*self.backend {
                StoreBackend::Bucket(bucket) => self.run(bucket.delete(name)).await,
                StoreBackend::Remote(remote) => self.run(remote.delete(name)).await,
            }
        })
    }

    async fn run<T>(&self, request: impl Future<Output = Result<T, String>>) -> Result<T, Error> {
        let result = tokio::time::timeout(REQUEST_TIMEOUT, request).await;
        let result =
            result.unwrap_or_else(|_| Err(format!("no response within {REQUEST_TIMEOUT:?}")));
        result.map_err(|reason| Error::Request { url: self.url.to_string(), reason })
    }
}

fn check_name(name: &str) -> Result<(), Error> {
    if is_name(name) { Ok(()) } else { Err(Error::Name(name.to_owned())) }
}
