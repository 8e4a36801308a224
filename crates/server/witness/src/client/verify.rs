//! Tests that a store implements compare-and-swap. Some S3-compatible servers accept the
//! conditional headers and ignore them, which would let two halves of a cluster win one vote.
//!
//! The requests are sequential, so the test cannot prove that conditions are atomic under
//! concurrent writes.

use std::sync::Arc;

use bytes::Bytes;

use super::{Store, StoreBackend, Version};
use crate::error::Error;

const REJECTS_CURRENT: &str = "rejected If-Match with the current version";

impl Store {
    /// Checks that the store enforces both conditions and reads its own writes. Overwrites and
    /// deletes the scratch record `name`, which no other client may use meanwhile. A canceled call
    /// may leave that record behind.
    ///
    /// # Errors
    /// Returns [`Error::Unsuitable`] if the store misbehaves, or the error of a failed request.
    pub async fn verify(&self, name: &str) -> Result<(), Error> {
        let sent_checksum = self.sends_checksum();
        let mut result = self.exercise(name).await;
        if matches!(result, Err(Error::Request { .. })) && self.sends_checksum() != sent_checksum {
            // The bucket may require the other kind of upload. Start over with that kind.
            result = self.exercise(name).await;
        }
        if matches!(result, Err(Error::Unsuitable { violation: REJECTS_CURRENT, .. })) {
            result = self.try_other_quoting(name).await;
        }
        result.and(self.delete(name).await)
    }

    /// Repeats the test with the other form of `If-Match`, and adopts that form if it passes.
    async fn try_other_quoting(&self, name: &str) -> Result<(), Error> {
        let StoreBackend::Bucket(bucket) = &*self.backend else {
            return Err(self.unsuitable(REJECTS_CURRENT));
        };
        let backend = Arc::new(StoreBackend::Bucket(bucket.with_other_quoting()));
        let trial = Self { backend, ..self.clone() };
        trial.exercise(name).await?;

        if let StoreBackend::Bucket(verified) = &*trial.backend {
            bucket.adopt_quoting(verified);
        }
        Ok(())
    }

    fn sends_checksum(&self) -> bool {
        matches!(&*self.backend, StoreBackend::Bucket(bucket) if bucket.sends_checksum())
    }

    async fn exercise(&self, name: &str) -> Result<(), Error> {
        // The values have one length, to expose versions that derive from the size and the time.
        let [first, second, rejected] = ["verify 1", "verify 2", "verify 3"].map(Bytes::from);
        self.delete(name).await?;
        self.require(self.read(name).await?.is_none(), "returned a deleted record")?;

        let created = self.write(name, first.clone(), None).await?;
        self.require(created, "refused to create a missing record")?;
        let old = self.read_back(name, &first).await?;
        let replaced = self.write(name, rejected.clone(), None).await?;
        self.require(!replaced, "ignored If-None-Match and overwrote a record")?;
        self.read_back(name, &first).await?;

        let updated = self.write(name, second.clone(), Some(&old)).await?;
        self.require(updated, REJECTS_CURRENT)?;
        let new = self.read_back(name, &second).await?;
        self.require(new != old, "gave different contents the same ETag")?;
        let replaced = self.write(name, rejected.clone(), Some(&old)).await?;
        self.require(!replaced, "ignored If-Match and overwrote a newer record")?;
        self.read_back(name, &second).await?;

        self.delete(name).await?;
        let recreated = self.write(name, rejected, Some(&new)).await?;
        self.require(!recreated, "ignored If-Match and recreated a deleted record")?;
        self.require(self.read(name).await?.is_none(), "returned a deleted record")
    }

    /// Checks that the record holds `value`, and returns its version.
    async fn read_back(&self, name: &str, value: &Bytes) -> Result<Version, Error> {
        match self.read(name).await? {
            Some((found, version)) if found == value => Ok(version),
            Some(_) | None => Err(self.unsuitable("did not return the last accepted write")),
        }
    }

    fn require(&self, holds: bool, violation: &'static str) -> Result<(), Error> {
        if holds { Ok(()) } else { Err(self.unsuitable(violation)) }
    }

    fn unsuitable(&self, violation: &'static str) -> Error {
        Error::Unsuitable { url: self.url.to_string(), violation }
    }
}
