//! Keeps the data and the password of a container that was set up for another image.
//!
//! Bitnami's image has scripts that quoin's lacks, and etcd's older images have `/` as their
//! working directory.

use std::path::Path;

use quoin_config::{Config, ROOT_PASSWORD_FILE_VARIABLE, ROOT_PASSWORD_VARIABLE};

/// The mount point of Bitnami's volume, below the root.
const BITNAMI_VOLUME: &str = "bitnami/etcd";
/// The working directory of quoin's images.
const WORKING_DIR: &str = "/var/lib/etcd";

/// Takes root's initial password from Bitnami's variables, unless quoin's own setting has one.
pub(crate) fn take_root_password(config: &mut Config, env: &[(String, String)]) {
    let value = |wanted: &str| {
        let variable = env.iter().find(|(name, _)| name == wanted);
        variable.map(|(_, value)| value.clone()).unwrap_or_default()
    };
    if config.initial_root_password_file.is_empty() {
        config.initial_root_password_file = value(ROOT_PASSWORD_FILE_VARIABLE);
    }
    if config.initial_root_password_file.is_empty() {
        config.initial_root_password = value(ROOT_PASSWORD_VARIABLE);
    }
}

/// Returns the directory that a relative `data_dir` meant in the other image, if the container has
/// it. `root` is the root directory.
pub(crate) fn intended_data_dir(
    root: &Path,
    working_dir: &Path,
    data_dir: &Path,
) -> Option<String> {
    if working_dir != Path::new(WORKING_DIR) || data_dir.is_absolute() {
        return None;
    }

    if root.join(data_dir).join("member").is_dir() {
        return Some(format!("/{}", data_dir.display()));
    }
    root.join(BITNAMI_VOLUME).is_dir().then(|| format!("/{BITNAMI_VOLUME}/data"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_directory_is_found_where_the_other_image_has_it() {
        let root = tempfile::tempdir().unwrap();
        let intended = |working_dir: &str, data_dir: &str| {
            intended_data_dir(root.path(), Path::new(working_dir), Path::new(data_dir))
        };
        assert_eq!(intended(WORKING_DIR, "default.etcd"), None);

        std::fs::create_dir_all(root.path().join(BITNAMI_VOLUME)).unwrap();
        assert_eq!(intended(WORKING_DIR, "default.etcd").unwrap(), "/bitnami/etcd/data");
        assert_eq!(intended(WORKING_DIR, "/data"), None);

        std::fs::create_dir_all(root.path().join("default.etcd/member")).unwrap();
        assert_eq!(intended(WORKING_DIR, "default.etcd").unwrap(), "/default.etcd");
        assert_eq!(intended("/home/user", "default.etcd"), None);
    }
}
