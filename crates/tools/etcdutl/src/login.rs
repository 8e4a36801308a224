//! The login of the commands that call a running member.

use quoin_cli::exit::Exit;
use quoin_cli::flags::FlagValues;
use quoin_cli::password_file::PasswordFile;
use quoin_client::Credentials;

/// Reads the login that `--user` and `--password-file` give.
pub(crate) fn credentials(flags: &FlagValues) -> Result<Option<Credentials>, Exit> {
    let user = flags.text("user");
    let file = flags.text("password-file");
    if user.is_empty() != file.is_empty() {
        return Err(Exit::bad_arguments("--user and --password-file must be used together"));
    }
    if user.is_empty() {
        return Ok(None);
    }

    let unusable = |reason| Exit::failure(format!("cannot use --password-file {file}: {reason}"));
    let password = PasswordFile::read(file.as_ref()).map_err(unusable)?.password;
    Ok(Some(Credentials::Password { user, password }))
}
