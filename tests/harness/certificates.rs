//! Issues test certificates with the `openssl` command, as an operator would.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::install::succeed;

/// A certificate authority (CA) that keeps its files and issued certificates in one directory.
#[derive(Debug)]
pub struct CertificateAuthority {
    dir: PathBuf,
}

/// Configuration file for `openssl ca`.
const SETTINGS: &str = "[ca]\ndefault_ca = authority\n[authority]\ndatabase = index.txt\n\
    rand_serial = yes\ncrlnumber = crlnumber\nnew_certs_dir = .\ndefault_md = sha256\n\
    default_days = 30\ndefault_crl_days = 30\npolicy = names\ncopy_extensions = copy\n\
    unique_subject = no\n[names]\ncommonName = optional\norganizationName = optional\n";

const NEW_KEY: [&str; 5] = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"];

impl CertificateAuthority {
    /// Creates a CA in `dir`, which must not exist.
    ///
    /// # Panics
    /// If the directory cannot be written or `openssl` is missing.
    pub fn new(dir: &Path) -> Self {
        std::fs::create_dir_all(dir).unwrap_or_else(|error| panic!("{dir:?}: {error}"));
        let authority = Self { dir: dir.to_owned() };
        for (name, text) in [("ca.cnf", SETTINGS), ("index.txt", ""), ("crlnumber", "01\n")] {
            std::fs::write(dir.join(name), text).expect("the directory was just created");
        }
        let files = ["-keyout", "ca.key", "-out", "ca.pem", "-subj", "/CN=authority"];
        // RFC 5280 requires a CA to have a key usage, and Python enforces that.
        let usage = "keyUsage=critical,keyCertSign,cRLSign";
        let request = ["req", "-x509", "-days", "30", "-addext", usage];
        authority.openssl(&[&request[..], &NEW_KEY, &files].concat());
        authority
    }

    /// Returns the path of a file in the CA's directory: `ca.pem`, or `NAME.pem` and `NAME.key` for
    /// an issued certificate.
    pub fn path(&self, file: &str) -> String {
        self.dir.join(file).display().to_string()
    }

    /// Returns the paths of an issued certificate and of its key.
    pub fn files(&self, name: &str) -> [String; 2] {
        ["pem", "key"].map(|ending| self.path(&format!("{name}.{ending}")))
    }

    /// Returns a `*-transport-security` block of a configuration file, which presents the
    /// certificate `name` and requires one of this CA. `more` is appended to the fields.
    pub fn mutual_tls(&self, name: &str, more: &str) -> String {
        let ([certificate, key], ca) = (self.files(name), self.path("ca.pem"));
        let files = format!("cert-file: {certificate}, key-file: {key}, trusted-ca-file: {ca}");
        format!("{{{files}, client-cert-auth: true{more}}}")
    }

    /// Copies the certificate `name` of `issuer`, and its key, here as `new_name`.
    ///
    /// # Panics
    /// If the files cannot be copied.
    pub fn import(&self, issuer: &Self, name: &str, new_name: &str) {
        for (from, to) in issuer.files(name).into_iter().zip(self.files(new_name)) {
            std::fs::copy(from, to).expect("the certificate exists");
        }
    }

    /// Issues a certificate for a new key. `hosts` lists the subject alternative names, e.g.
    /// `DNS:localhost,IP:127.0.0.1`.
    pub fn sign(&self, name: &str, hosts: &str) {
        self.sign_with(name, hosts, &[], &[]);
    }

    /// Issues a certificate restricted to one extended key usage, e.g. `clientAuth`.
    pub fn sign_for(&self, purpose: &str, name: &str, hosts: &str) {
        let purpose = format!("extendedKeyUsage={purpose}");
        self.sign_with(name, hosts, &["-addext", &purpose], &[]);
    }

    /// Issues a certificate that expires after `days` days.
    pub fn sign_for_days(&self, days: u32, name: &str, hosts: &str) {
        self.sign_with(name, hosts, &[], &["-days", &days.to_string()]);
    }

    /// Issues an expired certificate, valid only during 2020.
    pub fn sign_expired(&self, name: &str, hosts: &str) {
        let dates = ["-startdate", "20200101000000Z", "-enddate", "20210101000000Z"];
        self.sign_with(name, hosts, &[], &dates);
    }

    /// Issues a certificate that is not valid until the year 2999.
    pub fn sign_early(&self, name: &str, hosts: &str) {
        let dates = ["-startdate", "29990101000000Z", "-enddate", "30000101000000Z"];
        self.sign_with(name, hosts, &[], &dates);
    }

    /// Issues a certificate without a common name, which therefore names no user.
    pub fn sign_anonymous(&self, name: &str, hosts: &str) {
        self.issue(name, hosts, &["-subj", &format!("/O={name}")], &[]);
    }

    fn sign_with(&self, name: &str, hosts: &str, extensions: &[&str], dates: &[&str]) {
        let subject = format!("/CN={name}");
        self.issue(name, hosts, &[&["-subj", &subject], extensions].concat(), dates);
    }

    fn issue(&self, name: &str, hosts: &str, fields: &[&str], dates: &[&str]) {
        let (key, certificate) = (format!("{name}.key"), format!("{name}.pem"));
        let hosts = format!("subjectAltName={hosts}");
        let files = ["-keyout", &key, "-out", "request", "-addext", &hosts];
        self.openssl(&[&["req"], &NEW_KEY[..], &files, fields].concat());
        let request = ["-batch", "-notext", "-in", "request", "-out", &certificate];
        self.ca(&[&request[..], dates].concat());
    }

    /// Revokes a certificate and writes the updated revocation list to `crl.der`.
    pub fn revoke(&self, name: &str) {
        self.ca(&["-revoke", &format!("{name}.pem")]);
        self.ca(&["-gencrl", "-out", "crl.pem"]);
        self.openssl(&["crl", "-in", "crl.pem", "-outform", "DER", "-out", "crl.der"]);
    }

    fn ca(&self, args: &[&str]) {
        let own = ["ca", "-config", "ca.cnf", "-cert", "ca.pem", "-keyfile", "ca.key"];
        self.openssl(&[&own[..], args].concat());
    }

    fn openssl(&self, args: &[&str]) {
        succeed(Command::new("openssl").args(args).current_dir(&self.dir));
    }
}
