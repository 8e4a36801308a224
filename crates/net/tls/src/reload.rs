//! TLS configuration that is rebuilt when its certificate, key or CA file changes.

use std::sync::Arc;

use parking_lot::Mutex;
use quoin_log as log;

use crate::files::{FileStamp, InMemoryPem};
use crate::settings::TlsOptions;

/// A value that is loaded from the TLS files and reloaded when they change.
#[derive(Debug)]
pub(crate) struct Reloadable<T> {
    settings: TlsOptions,
    pem: InMemoryPem,
    load: fn(&TlsOptions, &InMemoryPem) -> Result<T, String>,
    current: Mutex<LoadedValue<T>>,
}

#[derive(Debug)]
struct LoadedValue<T> {
    stamps: Stamps,
    value: Arc<T>,
    /// The last reload error, kept so that it is logged only once.
    failure: Option<String>,
}

/// The stamps of the files at the time when they were loaded.
#[derive(Debug, PartialEq, Eq)]
struct Stamps {
    certificate: Option<FileStamp>,
    key: Option<FileStamp>,
    ca: Option<FileStamp>,
}

impl<T> Reloadable<T> {
    /// Performs the initial load.
    pub(crate) fn new(
        settings: TlsOptions,
        pem: InMemoryPem,
        load: fn(&TlsOptions, &InMemoryPem) -> Result<T, String>,
    ) -> Result<Self, String> {
        let stamps = Stamps::of(&settings);
        let value = Arc::new(load(&settings, &pem)?);
        let current = Mutex::new(LoadedValue { stamps, value, failure: None });
        Ok(Self { settings, pem, load, current })
    }

    pub(crate) fn settings(&self) -> &TlsOptions {
        &self.settings
    }

    /// Returns the current value for a handshake. As in etcd, the files are checked on every call;
    /// they are reloaded only if one has changed.
    pub(crate) fn current(&self) -> Arc<T> {
        // Stat before reading, so that a concurrent change is detected on the next call.
        let stamps = Stamps::of(&self.settings);
        let mut current = self.current.lock();

        if current.stamps != stamps {
            match (self.load)(&self.settings, &self.pem) {
                Ok(value) => {
                    *current = LoadedValue { stamps, value: Arc::new(value), failure: None };
                    log::info!("reloaded TLS files",
                        "cert-file" => &self.settings.cert_file);
                }
                // Keep the old stamps, so that the next handshake retries: a new certificate may be
                // written before its key.
                Err(error) if current.failure.as_ref() != Some(&error) => {
                    log::warn!("failed to reload TLS files; keeping the previous ones",
                        "cert-file" => &self.settings.cert_file,
                        "key-file" => &self.settings.key_file,
                        "trusted-ca-file" => &self.settings.trusted_ca_file,
                        "error" => error.clone());
                    current.failure = Some(error);
                }
                Err(_) => {}
            }
        }

        Arc::clone(&current.value)
    }
}

impl Stamps {
    fn of(settings: &TlsOptions) -> Self {
        Self {
            certificate: FileStamp::of(&settings.cert_file),
            key: FileStamp::of(&settings.key_file),
            ca: FileStamp::of(&settings.trusted_ca_file),
        }
    }
}
