//! `--initial-root-password-file`: enables authentication on a new cluster before this member
//! serves clients.
//!
//! The member proposes the requests that an operator would send: add user root, add role root,
//! grant the role, and enable authentication. Repeating one fails or changes nothing, so members
//! may race, and any of them can complete the work of one that crashed. The first password wins.
//!
//! Invariants:
//! - Only a member with a marker file acts. The marker is durable before the WAL of a bootstrapping
//!   member exists, and is removed before that member serves. Members that join, or that start
//!   from restored data or from etcd's, never have one.
//! - The member acts only if the auth store is untouched, or holds nothing but the steps above. The
//!   auth revision counts the steps, and a prefix of the salt distinguishes this root user from one
//!   that a client added.

use std::io;
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quoin_api::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
    InternalRaftRequest,
};
use quoin_cli::password_file::PasswordFile;
use quoin_config::Config;
use quoin_datadir::{DataDir, Marker, choice};
use quoin_log as log;
use quoin_runtime::NodeHandle;
use quoin_store::{Auth, Password, View};
use quoin_vfs::FileSystem;

use super::blank;
use super::error::{BootError, InitialRootError};

const ROOT: &str = "root";
/// The first 6 of the salt's 16 bytes, and the same bytes in bcrypt's base64.
const SALT_PREFIX: [u8; 6] = [0x92, 0x99, 0x2f, 0xb6, 0xaa, 0xaf];
const SALT_PREFIX_TEXT: &[u8] = b"initroot";
/// The length of `$2a$10$`, which precedes the salt in a hash.
const SALT_OFFSET: usize = 7;
/// bcrypt ignores everything after this many bytes.
const PASSWORD_BYTES_MAX: usize = 72;
/// The maximum number of proposals, including those that succeed.
const ATTEMPTS_MAX: usize = 300;
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The next setup step, in the order of the auth revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SetupStage {
    AddUser,
    AddRole,
    GrantRole,
    Enable,
    Enabled,
    /// A client has changed the auth store, and authentication is disabled.
    Foreign,
}

/// Returns whether a first start with `config` bootstraps a cluster, and so needs the password. An
/// autopilot member learns only later whether it does.
pub(crate) fn needs_password(config: &Config) -> bool {
    has_password(config) && blank::may_found(config) && config.autopilot_size == 0
}

fn has_password(config: &Config) -> bool {
    !config.initial_root_password_file.is_empty() || !config.initial_root_password.is_empty()
}

/// Returns a warning if the v2 API accepts anonymous writes despite the root password.
pub(crate) fn v2_warning(config: &Config) -> Option<&'static str> {
    let message = "with enable-v2 set explicitly, the root password does not protect v2 keys; \
                   remove enable-v2, or enable v2 authentication and restrict the guest role";
    (config.v2_is_explicit && has_password(config)).then_some(message)
}

/// Reads the password. Errors do not include the file's content.
pub(crate) fn read_password(config: &Config) -> Result<String, InitialRootError> {
    if !config.initial_root_password.is_empty() {
        return Ok(config.initial_root_password.clone());
    }

    let path = &config.initial_root_password_file;
    let password = PasswordFile::read(Path::new(path)).and_then(PasswordFile::into_only_line);
    let password = password.map_err(|reason| InitialRootError::File(path.clone(), reason))?;
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(InitialRootError::TooLong(path.clone()));
    }
    Ok(password)
}

/// Creates or removes the marker. Call this with the data directory locked, before the WAL is
/// created. `has_run` is true if the member already has one.
pub(super) fn update_marker(fs: &dyn FileSystem, config: &Config, has_run: bool) -> io::Result<()> {
    if !has_password(config) {
        return remove_marker(fs, config);
    }
    if has_run {
        return Ok(());
    }

    // Autopilot adds members so quickly that they could serve before the first one has finished.
    if needs_password(config) || config.autopilot_size > 0 {
        return choice::begin_initial_auth(fs, &data_dir(config));
    }
    remove_marker(fs, config)
}

/// Removes the marker, if there is one.
pub(super) fn remove_marker(fs: &dyn FileSystem, config: &Config) -> io::Result<()> {
    choice::end_initial_auth(fs, &data_dir(config))
}

fn data_dir(config: &Config) -> DataDir {
    DataDir::new(Path::new(&config.data_dir))
}

/// Enables authentication if this member has the marker. Call this before admitting clients.
pub(super) async fn enable_auth(
    fs: &dyn FileSystem,
    member: &NodeHandle,
    config: &Config,
) -> Result<(), BootError> {
    if !Marker::InitialAuth.is_set(fs, &data_dir(config))? {
        return Ok(());
    }

    let mut failure = String::new();
    for _ in 0..ATTEMPTS_MAX {
        if let Err(error) = member.linearize().await {
            failure = error.to_string();
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        }

        let Some(request) = next_request(member, config).await? else {
            member.log_barrier.passed().await;
            return Ok(remove_marker(fs, config)?);
        };

        // An error usually means that another member was faster. The next read shows that.
        let proposed = member.propose(request).await.and_then(|applied| applied.reply().map(drop));
        if let Err(error) = proposed {
            failure = error.to_string();
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    Err(BootError::Bootstrap(format!(
        "cannot enable authentication for --initial-root-password-file ({failure}); start the \
         member again, or remove the setting and run 'etcdctl --endpoints=URL auth enable'"
    )))
}

/// Returns the next request to propose. If there is none, logs the outcome.
async fn next_request(
    member: &NodeHandle,
    config: &Config,
) -> Result<Option<InternalRaftRequest>, InitialRootError> {
    let view = member.view();
    let hash = initial_hash(view.auth());
    let mut stage = stage(view.auth().is_enabled(), view.auth().revision(), hash.is_some());

    // An autopilot member also has the marker when it joins a cluster that is already in use.
    let is_in_use = view.revision() > 1 || view.v2().has_content();
    if stage == SetupStage::AddUser && config.autopilot_size > 0 && is_in_use {
        stage = SetupStage::Foreign;
    }

    let name = ROOT.to_owned();
    let mut request = InternalRaftRequest::default();
    match stage {
        SetupStage::AddUser => request.auth_user_add = Some(add_root(&view, config).await?),
        SetupStage::AddRole => request.auth_role_add = Some(AuthRoleAddRequest { name }),
        SetupStage::GrantRole => {
            let role = ROOT.to_owned();
            request.auth_user_grant_role = Some(AuthUserGrantRoleRequest { user: name, role });
        }
        SetupStage::Enable => request.auth_enable = Some(AuthEnableRequest {}),
        SetupStage::Enabled => {
            log_enabled(config, hash).await;
            return Ok(None);
        }
        SetupStage::Foreign => {
            log::warn!(
                "ignoring the initial root password; the cluster is already in use, and \
                 authentication is disabled"
            );
            return Ok(None);
        }
    }
    Ok(Some(request))
}

/// Returns the request that adds the user root with the hash of the initial password.
async fn add_root(view: &View, config: &Config) -> Result<AuthUserAddRequest, InitialRootError> {
    // etcd 3.4 ignores a hashed password, and would let root log in without one.
    if view.membership().version().is_some_and(|version| version.allows_etcd_3_4()) {
        return Err(InitialRootError::OldCluster);
    }

    let password = read_password(config)?;
    let cost = config.bcrypt_cost;
    let hash = tokio::task::spawn_blocking(move || hash_password(&password, cost)).await??;

    Ok(AuthUserAddRequest {
        name: ROOT.to_owned(),
        hashed_password: STANDARD.encode(hash),
        ..AuthUserAddRequest::default()
    })
}

/// Returns the next step at the auth store's `revision`.
///
/// Enabling authentication leaves the revision at 4, and disabling it raises the revision.
fn stage(is_enabled: bool, revision: u64, has_initial_root: bool) -> SetupStage {
    match (revision, has_initial_root) {
        _ if is_enabled => SetupStage::Enabled,
        (1, _) => SetupStage::AddUser,
        (2, true) => SetupStage::AddRole,
        (3, true) => SetupStage::GrantRole,
        (4, true) => SetupStage::Enable,
        _ => SetupStage::Foreign,
    }
}

/// Returns root's password hash if [`hash_password`] made it, on any member.
fn initial_hash(auth: &Auth) -> Option<String> {
    let Password::Hash(hash) = auth.password(ROOT)? else { return None };
    let is_initial = hash.get(SALT_OFFSET..)?.starts_with(SALT_PREFIX_TEXT);
    is_initial.then(|| String::from_utf8_lossy(&hash).into_owned())
}

fn hash_password(password: &str, cost: usize) -> Result<String, InitialRootError> {
    let mut salt = [0; 16];
    aws_lc_rs::rand::fill(&mut salt).map_err(|_| InitialRootError::Salt)?;
    salt[..SALT_PREFIX.len()].copy_from_slice(&SALT_PREFIX);

    // As for other passwords, an invalid cost means the default.
    let cost = u32::try_from(cost).ok().filter(|cost| (4..=31).contains(cost)).unwrap_or(10);
    let parts = bcrypt::hash_with_salt(password, cost, salt)?;
    Ok(parts.format_for_version(bcrypt::Version::TwoA))
}

/// Logs the success, and warns if the password of another member won.
async fn log_enabled(config: &Config, hash: Option<String>) {
    let path = &config.initial_root_password_file;
    log::info!("authentication is enabled; the initial root password file is no longer needed",
        "path" => path);

    let Ok(password) = read_password(config) else { return };
    let Some(hash) = hash else { return };
    let is_same = tokio::task::spawn_blocking(move || bcrypt::verify(password, &hash)).await;
    if matches!(is_same, Ok(Ok(false))) {
        log::warn!("root has the initial password of another member, not the one in this file",
            "path" => path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_valid_salted_and_recognizable() {
        let hash = hash_password("pw", 4).unwrap();
        assert!(hash.as_bytes()[SALT_OFFSET..].starts_with(SALT_PREFIX_TEXT), "{hash}");
        assert!(bcrypt::verify("pw", &hash).unwrap());
        assert_ne!(hash, hash_password("pw", 4).unwrap());
    }

    #[test]
    fn a_store_that_a_client_changed_is_left_alone() {
        assert_eq!(stage(false, 2, false), SetupStage::Foreign);
        assert_eq!(stage(false, 4, true), SetupStage::Enable);
        // Authentication was enabled and then disabled.
        assert_eq!(stage(false, 5, true), SetupStage::Foreign);
    }
}
