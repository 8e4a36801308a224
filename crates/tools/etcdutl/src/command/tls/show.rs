//! `tls show`: prints the names, usages and expiry of certificates.

use quoin_cli::exit::Exit;
use quoin_cli::output;
use quoin_cli::plural::counted;
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::shared::read_certificates;
use crate::action::{UtlAction, UtlCommand, UtlInvocation};
use crate::pki::{CertificateFile, ParsedCertificate};

const HELP: &str = "\
Prints the subject, issuer, hosts, usages and expiry of the first certificate in each file.

A directory stands for the *.crt files in it and in its subdirectories. The output format is simple
or json.
";

pub(super) const COMMAND: UtlCommand = UtlCommand {
    arguments: "FILE|DIR...",
    short: "Shows the names and expiry of certificates",
    long: HELP,
    ..UtlCommand::new("show", UtlAction::TlsShow)
};

pub(in crate::command) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    let (files, now) = (read_certificates(invocation, Ok)?, OffsetDateTime::now_utc());
    match invocation.flags.text("write-out").as_str() {
        "simple" => {
            let blocks: Vec<String> = files.iter().map(|file| describe(file, now)).collect();
            output::print(&blocks.join("\n"))
        }
        "json" => output::print(&format!("{}\n", files.iter().map(to_json).collect::<Value>())),
        other => {
            Err(Exit::bad_feature(format!("unsupported format {other:?}: use simple or json")))
        }
    }
}

fn describe(file: &CertificateFile, now: OffsetDateTime) -> String {
    let certificate = &file.certificate;
    let state = match (certificate.not_after - now).whole_days() {
        _ if certificate.not_after < now => "EXPIRED".to_owned(),
        _ if now < certificate.not_before => {
            format!("NOT VALID before {}", timestamp(certificate.not_before))
        }
        0 => "in less than a day".to_owned(),
        days => format!("in {}", counted(days, "day")),
    };

    let rows = [
        ("subject", certificate.fields().subject_text()),
        ("issuer", certificate.fields().issuer_text()),
        ("hosts", certificate.fields().hosts().join(", ")),
        ("usages", certificate.fields().usages().join(", ")),
        ("user", user(certificate).unwrap_or_default()),
        ("expires", format!("{} ({state})", timestamp(certificate.not_after))),
    ];

    let rows = rows.iter().filter(|(_, value)| !value.is_empty());
    let rows: String = rows.map(|(label, value)| format!("  {label:8} {value}\n")).collect();
    format!("{}\n{rows}", file.path.display())
}

fn to_json(file: &CertificateFile) -> Value {
    let certificate = &file.certificate;
    json!({
        "file": file.path.display().to_string(),
        "subject": certificate.fields().subject_text(),
        "issuer": certificate.fields().issuer_text(),
        "hosts": certificate.fields().hosts(),
        "usages": certificate.fields().usages(),
        "user": user(certificate),
        "not_before": timestamp(certificate.not_before),
        "not_after": timestamp(certificate.not_after),
    })
}

/// Returns the user that a client port takes the certificate for.
fn user(certificate: &ParsedCertificate) -> Option<String> {
    certificate.fields().common_name().filter(|_| certificate.fields().usages().contains(&"client"))
}

fn timestamp(time: OffsetDateTime) -> String {
    quoin_gocompat::format_rfc3339(time).unwrap_or_default()
}
