//! The expiry of the member's certificates. The files are read at each scrape, because a renewed
//! certificate applies without a restart.

use quoin_config::Config;
use quoin_metrics::{MetricKind, MetricsPage};
use quoin_tls::expiry_of_file;

use crate::tls::certificate_files;

pub(super) fn write(page: &mut MetricsPage, config: &Config) {
    let help = "The earliest expiry of the certificates in the file of this flag, in Unix time.";
    let mut family =
        page.family(MetricKind::Gauge, "quoin_certificate_expiry_timestamp_seconds", help);
    for (flag, path) in certificate_files(config) {
        if let Some(expiry) = expiry_of_file(&path) {
            family.sample(&[("flag", flag)], expiry as f64);
        }
    }
}
