//! What a handshake needs, made from files and made again when they change.

use std::sync::{Arc, Mutex, PoisonError};

use quoin_log as log;

use crate::files::Stamp;
use crate::settings::Settings;

/// Something that is made from the files of the settings.
#[derive(Debug)]
pub(crate) struct Reloaded<T> {
    settings: Settings,
    load: fn(&Settings) -> Result<T, String>,
    current: Mutex<Current<T>>,
}

#[derive(Debug)]
struct Current<T> {
    stamps: Stamps,
    made: Arc<T>,
    /// Why the files could not be read the last time, so that it is logged once.
    failure: Option<String>,
}

/// The files as they were when they were read.
#[derive(Debug, PartialEq, Eq)]
struct Stamps {
    certificate: Option<Stamp>,
    key: Option<Stamp>,
    authorities: Option<Stamp>,
}

impl<T> Reloaded<T> {
    /// Reads the files.
    pub(crate) fn new(
        settings: Settings,
        load: fn(&Settings) -> Result<T, String>,
    ) -> Result<Self, String> {
        let stamps = Stamps::of(&settings);
        let made = Arc::new(load(&settings)?);
        let current = Mutex::new(Current { stamps, made, failure: None });
        Ok(Self { settings, load, current })
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns what one handshake needs. The files are looked at each time, as in etcd, and read
    /// when one of them has changed.
    pub(crate) fn current(&self) -> Arc<T> {
        // Taken before the files are read: a change meanwhile is seen the next time.
        let stamps = Stamps::of(&self.settings);
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if current.stamps != stamps {
            match (self.load)(&self.settings) {
                Ok(made) => {
                    *current = Current { stamps, made: Arc::new(made), failure: None };
                    log::info!("read the changed TLS files",
                        "cert-file" => &self.settings.cert_file);
                }
                // The old stamps stay, so that the next handshake tries again: a new certificate
                // may be there before its key.
                Err(error) if current.failure.as_ref() != Some(&error) => {
                    log::warn!("failed to read the changed TLS files; the old ones stay in use",
                        "cert-file" => &self.settings.cert_file,
                        "key-file" => &self.settings.key_file,
                        "trusted-ca-file" => &self.settings.trusted_ca_file,
                        "error" => error.clone());
                    current.failure = Some(error);
                }
                Err(_) => {}
            }
        }
        Arc::clone(&current.made)
    }
}

impl Stamps {
    fn of(settings: &Settings) -> Self {
        Self {
            certificate: Stamp::of(&settings.cert_file),
            key: Stamp::of(&settings.key_file),
            authorities: Stamp::of(&settings.trusted_ca_file),
        }
    }
}
