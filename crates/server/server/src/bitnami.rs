//! Warns about a container that was set up for Bitnami's image, whose scripts quoin does not have.

use std::path::Path;

use quoin_config::Config;
use quoin_log::{LogRecord, record};

/// The mount point of the volume, and the data directory below it.
pub(crate) const VOLUME: &str = "/bitnami/etcd";
const DATA_DIR: &str = "/bitnami/etcd/data";

const PASSWORD_VARIABLES: [&str; 2] = ["ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE"];

/// Returns the warnings for a process with the variables `env`. `has_volume` is whether
/// [`VOLUME`] exists.
pub(crate) fn warnings(
    config: &Config,
    env: &[(String, String)],
    has_volume: bool,
) -> Vec<LogRecord> {
    let mut warnings = Vec::new();

    let is_password = |(name, value): &&(String, String)| {
        PASSWORD_VARIABLES.contains(&name.as_str()) && !value.is_empty()
    };
    if let Some((name, _)) = env.iter().find(is_password)
        && config.initial_root_password_file.is_empty()
    {
        warnings.push(record!(Warn, "this variable does not enable authentication",
            "environment-variable" => name, "use" => "ETCD_INITIAL_ROOT_PASSWORD_FILE"));
    }

    if has_volume && !Path::new(&config.data_dir).starts_with(VOLUME) {
        let warning = record!(Warn, "the data directory is outside the volume for Bitnami's image",
            "data-dir" => &config.data_dir, "use" => format!("ETCD_DATA_DIR={DATA_DIR}"));
        warnings.push(warning);
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_command_line_gets_both_warnings_until_it_is_corrected() {
        let env = [("ETCD_ROOT_PASSWORD".to_owned(), "secret".to_owned())];
        let usual = Config { data_dir: "default.etcd".to_owned(), ..Config::default() };
        let found = warnings(&usual, &env, true);
        assert_eq!(found.len(), 2);
        assert!(!format!("{found:?}").contains("secret"));
        assert_eq!(warnings(&usual, &[], false), []);

        let data_dir = DATA_DIR.to_owned();
        let corrected = Config { data_dir, initial_root_password_file: "pw".to_owned(), ..usual };
        assert_eq!(warnings(&corrected, &env, true), []);
    }
}
