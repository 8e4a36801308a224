//! The keys and values of a simulated Kubernetes cluster: pods, node leases and events.
//!
//! Encoding an object takes milliseconds, so each one is encoded once per application and stage,
//! with placeholders. [`template`] then produces an instance with one copy and a few patches.
//! [`spec`] and [`documents`] describe the objects, and [`managed_fields`] derives their owners.

mod documents;
mod managed_fields;
mod spec;
mod template;

use std::collections::BTreeSet;

use crate::Error;

pub(super) use documents::PodStage;
use spec::Application;
use template::{ByteTemplate, mix};
pub(super) use template::{ObjectIdentity, POD_NAMES};

/// The templates of all objects.
#[derive(Debug)]
pub(super) struct ObjectCatalog {
    applications: Vec<ApplicationTemplates>,
    /// The namespaces of the pods.
    pub(super) namespaces: BTreeSet<String>,
    lease: ObjectTemplate,
}

/// The templates of an object's key and value.
#[derive(Debug)]
pub(super) struct ObjectTemplate {
    pub(super) key: ByteTemplate,
    pub(super) value: ByteTemplate,
}

#[derive(Debug)]
struct ApplicationTemplates {
    /// Indexed by [`PodStage`].
    pods: Vec<ObjectTemplate>,
    event: ObjectTemplate,
}

impl ObjectCatalog {
    /// Generates and encodes the objects of `count` applications.
    pub(super) fn new(count: usize, seed: u64) -> Result<Self, Error> {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut applications = Vec::with_capacity(count);
        let mut namespaces = BTreeSet::new();
        for _ in 0..count {
            let application = Application::generate(&mut random);
            let pod = |stage| ObjectTemplate::new("pods", &documents::pod(&application, stage));
            let pods = PodStage::ALL.into_iter().map(pod).collect::<Result<_, _>>()?;
            let event = documents::event(&application, &mut random);
            let event = ObjectTemplate::new("events", &event)?;
            applications.push(ApplicationTemplates { pods, event });
            namespaces.insert(application.namespace);
        }
        Ok(Self {
            applications,
            namespaces,
            lease: ObjectTemplate::new("leases", &documents::lease())?,
        })
    }

    /// Returns the template of the pod with this serial number.
    pub(super) fn pod(&self, serial: u32, stage: PodStage) -> &ObjectTemplate {
        &self.application(serial).pods[stage as usize]
    }

    /// Returns the template of the event with this serial number.
    pub(super) fn event(&self, serial: u32) -> &ObjectTemplate {
        &self.application(serial).event
    }

    /// Returns the template of node leases.
    pub(super) fn lease(&self) -> &ObjectTemplate {
        &self.lease
    }

    /// Squaring skews the choice: a few applications have many replicas, and most have few.
    fn application(&self, serial: u32) -> &ApplicationTemplates {
        let uniform = mix(u64::from(serial)) >> 48;
        &self.applications[((uniform * uniform * self.applications.len() as u64) >> 32) as usize]
    }
}

impl ObjectTemplate {
    fn new(resource: &str, object: &serde_json::Value) -> Result<Self, Error> {
        let field = |name| object["metadata"][name].as_str().unwrap_or_default();
        let key = format!("/registry/{resource}/{}/{}", field("namespace"), field("name"));
        let value = documents::encode(object)
            .map_err(|error| Error::Usage(format!("failed to encode {resource}: {error}")))?;
        Ok(Self { key: ByteTemplate::new(key.into_bytes()), value: ByteTemplate::new(value) })
    }
}

#[cfg(test)]
mod tests {
    use quoin_kubernetes::DecodedValue;

    use super::*;

    #[test]
    fn instances_decode_and_have_no_placeholders() {
        let catalog = ObjectCatalog::new(4, 1).unwrap();
        for serial in 0..8 {
            let identity = ObjectIdentity { serial, restarts: 3, ..ObjectIdentity::default() };
            let pods = PodStage::ALL.map(|stage| catalog.pod(serial, stage));
            for template in pods.into_iter().chain([catalog.event(serial), catalog.lease()]) {
                let value = quoin_kubernetes::open(&template.value.render(&identity)).unwrap();
                let DecodedValue::Object { node, has_unknown_fields: false } = value else {
                    panic!("{value:?}");
                };
                let json = node.to_json();
                assert!(!json.contains('~') && !json.contains("\"2100-"), "{json}");
                assert!(!json.contains("\"restartCount\":127"), "{json}");
                let key = String::from_utf8(template.key.render(&identity)).unwrap();
                assert!(json.contains(key.rsplit('/').next().unwrap()), "{key}");
            }
            let bytes = catalog.pod(serial, PodStage::Ready).value.render(&identity).len();
            assert!((5_000..20_000).contains(&bytes), "{bytes}");
        }
    }
}
