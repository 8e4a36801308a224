//! Formats responses about users, roles and the auth status.

use prost::Message;
use quoin_api::authpb::Permission;
use quoin_api::authpb::permission::Type;
use quoin_api::etcdserverpb as pb;
use quoin_cli::exit::Exit;
use quoin_client::prefix_end;
use quoin_gocompat::quote;

use super::fields::{self, field};
use super::json::JsonObjectBuilder;
use super::{CtlWriter, Print, Style, Table, unsupported};

/// The role that has full access without explicit permissions.
const ROOT: &str = "root";

/// The result of a user or role change, whose response contains at most a header.
#[derive(Debug)]
pub(crate) struct AuthChangeOutput {
    /// The message for the simple format, without a trailing newline.
    pub(crate) text: String,
    pub(crate) header: Option<pb::ResponseHeader>,
}

/// A role and its permissions.
#[derive(Debug)]
pub(crate) struct RoleOutput {
    pub(crate) name: String,
    pub(crate) response: pb::AuthRoleGetResponse,
}

/// A user and its roles.
#[derive(Debug)]
pub(crate) struct UserOutput {
    pub(crate) name: String,
    pub(crate) response: pb::AuthUserGetResponse,
}

impl Print for AuthChangeOutput {
    fn simple(&self, output: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        Ok(writeln!(output, "{}", self.text)?)
    }

    fn fields(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit> {
        fields::header(output, style, self.header.as_ref())
    }

    fn json(&self, _: Style) -> String {
        JsonObjectBuilder::new().header(self.header.as_ref()).end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        // All of these response types have the same encoding.
        Some(pb::AuthEnableResponse { header: self.header }.encode_to_vec())
    }

    fn table(&self) -> Option<Table> {
        None
    }
}

impl Print for RoleOutput {
    fn simple(&self, output: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        let Self { name, response } = self;
        writeln!(output, "Role {name}")?;
        let is_root = name == ROOT && response.perm.is_empty();
        for (title, right) in [("KV Read:", Type::Read), ("KV Write:", Type::Write)] {
            writeln!(output, "{title}")?;
            if is_root {
                writeln!(output, "\t[, <open ended>")?;
            }
            let grants_access =
                |perm: &&Permission| [right, Type::Readwrite].contains(&perm.perm_type());
            for permission in response.perm.iter().filter(grants_access) {
                output.write_all(&[b"\t", range(permission).as_slice(), b"\n"].concat())?;
            }
        }
        Ok(())
    }

    fn fields(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit> {
        fields::header(output, style, self.response.header.as_ref())?;
        for permission in &self.response.perm {
            // etcdctl prints two spaces before this value.
            field(output, "PermType", format!(" {}", permission.perm_type().as_str_name()))?;
            field(output, "Key", quote(&permission.key))?;
            field(output, "RangeEnd", quote(&permission.range_end))?;
        }
        Ok(())
    }

    fn json(&self, _: Style) -> String {
        let permission = |permission: &Permission| {
            JsonObjectBuilder::new()
                .number("permType", permission.perm_type)
                .bytes("key", &permission.key)
                .bytes("range_end", &permission.range_end)
                .end()
        };
        let permissions = self.response.perm.iter().map(permission).collect();
        JsonObjectBuilder::new()
            .header(self.response.header.as_ref())
            .list("perm", permissions)
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }

    fn table(&self) -> Option<Table> {
        None
    }
}

/// Formats the key or key range of a permission.
fn range(permission: &Permission) -> Vec<u8> {
    let Permission { key, range_end, .. } = permission;
    if range_end.is_empty() {
        return key.to_vec();
    }
    let mut text = [b"[", &key[..], b", "].concat();
    if range_end == "\0" {
        text.extend(b"<open ended>");
    } else {
        text.extend([&range_end[..], b")"].concat());
    }
    if !key.is_empty() && prefix_end(key) == *range_end {
        text.extend([b" (prefix ", &key[..], b")"].concat());
    }
    text
}

impl Print for pb::AuthRoleListResponse {
    fn simple(&self, output: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        names(output, &self.roles)
    }

    fn fields(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit> {
        fields::header(output, style, self.header.as_ref())?;
        let roles: String = self.roles.iter().map(|role| format!(" {}", quote(role))).collect();
        Ok(writeln!(output, "\"Roles\" :{roles}")?)
    }

    fn json(&self, _: Style) -> String {
        JsonObjectBuilder::new().header(self.header.as_ref()).texts("roles", &self.roles).end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }

    fn table(&self) -> Option<Table> {
        None
    }
}

impl Print for UserOutput {
    fn simple(&self, output: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        let roles: String = self.response.roles.iter().map(|role| format!(" {role}")).collect();
        Ok(writeln!(output, "User: {}\nRoles:{roles}", self.name)?)
    }

    fn fields(&self, _: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        Err(unsupported("fields"))
    }

    fn json(&self, _: Style) -> String {
        let pb::AuthUserGetResponse { header, roles } = &self.response;
        JsonObjectBuilder::new().header(header.as_ref()).texts("roles", roles).end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }

    fn table(&self) -> Option<Table> {
        None
    }
}

impl Print for pb::AuthUserListResponse {
    fn simple(&self, output: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        names(output, &self.users)
    }

    fn fields(&self, _: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        Err(unsupported("fields"))
    }

    fn json(&self, _: Style) -> String {
        JsonObjectBuilder::new().header(self.header.as_ref()).texts("users", &self.users).end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }

    fn table(&self) -> Option<Table> {
        None
    }
}

impl Print for pb::AuthStatusResponse {
    fn simple(&self, output: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        let Self { enabled, auth_revision, .. } = self;
        Ok(writeln!(output, "Authentication Status: {enabled}\nAuthRevision: {auth_revision}")?)
    }

    fn fields(&self, _: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        Err(unsupported("fields"))
    }

    fn json(&self, _: Style) -> String {
        JsonObjectBuilder::new()
            .header(self.header.as_ref())
            .bool("enabled", self.enabled)
            .number("authRevision", self.auth_revision)
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }

    fn table(&self) -> Option<Table> {
        None
    }
}

fn names(output: CtlWriter<'_>, names: &[String]) -> Result<(), Exit> {
    Ok(names.iter().try_for_each(|name| writeln!(output, "{name}"))?)
}
