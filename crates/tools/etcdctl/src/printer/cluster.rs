//! Formats responses about the cluster: members, alarms, leadership transfers and downgrades.

use prost::Message;
use quoin_api::etcdserverpb as pb;
use quoin_api::etcdserverpb::downgrade_request::DowngradeAction;
use quoin_cli::exit::Exit;
use quoin_gocompat::quote;

use super::fields::{self, field, id};
use super::json::{self, JsonObjectBuilder};
use super::{CtlWriter, Print, Style, Table, simple, unsupported};

impl Print for pb::MemberListResponse {
    fn simple(&self, output: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        simple::rows(output, &member_rows(&self.members))
    }

    fn fields(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit> {
        fields::header(output, style, self.header.as_ref())?;
        for member in &self.members {
            field(output, "ID", id(style, member.id))?;
            field(output, "Name", quote(&member.name))?;
            for url in &member.peer_ur_ls {
                field(output, "PeerURL", quote(url))?;
            }
            for url in &member.client_ur_ls {
                field(output, "ClientURL", quote(url))?;
            }
            field(output, "IsLearner", member.is_learner)?;
            writeln!(output)?;
        }
        Ok(())
    }

    fn json(&self, style: Style) -> String {
        members_json(style, self.header.as_ref(), None, &self.members)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }

    fn table(&self) -> Option<Table> {
        let columns = &["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];
        Some(Table { columns, rows: member_rows(&self.members) })
    }
}

/// Formats a membership response as JSON.
///
/// These are the only responses whose JSON supports `--hex`. etcdctl uses a different encoder in
/// that case, which does not omit an empty member list or a missing header.
pub(super) fn members_json(
    style: Style,
    header: Option<&pb::ResponseHeader>,
    new: Option<&pb::Member>,
    members: &[pb::Member],
) -> String {
    let member = |member: &pb::Member| {
        let object = if style.hex {
            JsonObjectBuilder::new().with("ID", &hex_id(member.id))
        } else {
            JsonObjectBuilder::new().number("ID", member.id)
        };
        object
            .text("name", &member.name)
            .texts("peerURLs", &member.peer_ur_ls)
            .texts("clientURLs", &member.client_ur_ls)
            .bool("isLearner", member.is_learner)
            .end()
    };

    let new = new.map(member);
    let members: Vec<String> = members.iter().map(member).collect();
    if !style.hex {
        let object = JsonObjectBuilder::new().header(header).with_some("member", new);
        return object.list("members", members).end();
    }

    let header = header.map_or("null".to_owned(), |header| {
        JsonObjectBuilder::new()
            .with("cluster_id", &hex_id(header.cluster_id))
            .with("member_id", &hex_id(header.member_id))
            .number("revision", header.revision)
            .number("raft_term", header.raft_term)
            .end()
    });
    let object = JsonObjectBuilder::new().with("header", &header).with_some("member", new);
    object.with("members", &json::array(&members)).end()
}

fn hex_id(id: u64) -> String {
    format!("\"{id:x}\"")
}

fn member_rows(members: &[pb::Member]) -> Vec<Vec<String>> {
    let row = |member: &pb::Member| {
        // A member publishes its name when it first starts.
        let status = if member.name.is_empty() { "unstarted" } else { "started" };
        vec![
            format!("{:x}", member.id),
            status.to_owned(),
            member.name.clone(),
            member.peer_ur_ls.join(","),
            member.client_ur_ls.join(","),
            member.is_learner.to_string(),
        ]
    };
    members.iter().map(row).collect()
}

impl Print for pb::AlarmResponse {
    /// Writes alarms in Go's protobuf text format. Go separates fields with one or two spaces,
    /// depending on the build; this always uses one.
    fn simple(&self, output: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        for alarm in &self.alarms {
            let mut fields = Vec::new();
            if alarm.member_id != 0 {
                fields.push(format!("memberID:{}", alarm.member_id));
            }
            if alarm.alarm != 0 {
                fields.push(format!("alarm:{}", alarm_name(alarm)));
            }
            writeln!(output, "{}", fields.join(" "))?;
        }
        Ok(())
    }

    fn fields(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit> {
        fields::header(output, style, self.header.as_ref())?;
        for alarm in &self.alarms {
            field(output, "MemberID", id(style, alarm.member_id))?;
            field(output, "AlarmType", alarm_name(alarm))?;
            writeln!(output)?;
        }
        Ok(())
    }

    fn json(&self, _: Style) -> String {
        let alarm = |alarm: &pb::AlarmMember| {
            JsonObjectBuilder::new()
                .number("memberID", alarm.member_id)
                .number("alarm", alarm.alarm)
                .end()
        };
        JsonObjectBuilder::new()
            .header(self.header.as_ref())
            .list("alarms", self.alarms.iter().map(alarm).collect())
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }

    fn table(&self) -> Option<Table> {
        None
    }
}

/// Returns the name of an alarm type, or its number if the type is unknown.
fn alarm_name(alarm: &pb::AlarmMember) -> String {
    match pb::AlarmType::try_from(alarm.alarm) {
        Ok(pb::AlarmType::None) => "NONE".to_owned(),
        Ok(pb::AlarmType::Nospace) => "NOSPACE".to_owned(),
        Ok(pb::AlarmType::Corrupt) => "CORRUPT".to_owned(),
        Err(_) => alarm.alarm.to_string(),
    }
}

/// The result of a leadership transfer.
pub(crate) struct MoveLeaderOutput {
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) response: pb::MoveLeaderResponse,
}

impl Print for MoveLeaderOutput {
    fn simple(&self, output: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        let Self { from, to, .. } = self;
        Ok(writeln!(output, "Leadership transferred from {from:x} to {to:x}")?)
    }

    fn fields(&self, _: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        Err(unsupported("fields"))
    }

    fn json(&self, _: Style) -> String {
        JsonObjectBuilder::new().header(self.response.header.as_ref()).end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }

    fn table(&self) -> Option<Table> {
        None
    }
}

/// The result of a downgrade request.
pub(crate) struct DowngradeOutput {
    pub(crate) action: DowngradeAction,
    pub(crate) response: pb::DowngradeResponse,
}

impl Print for DowngradeOutput {
    fn simple(&self, output: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        let what = match self.action {
            DowngradeAction::Validate => "validate",
            DowngradeAction::Enable => "enable",
            DowngradeAction::Cancel => "cancel",
        };
        let version = &self.response.version;
        Ok(writeln!(output, "Downgrade {what} success, cluster version {version}")?)
    }

    fn fields(&self, _: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        Err(unsupported("fields"))
    }

    fn json(&self, _: Style) -> String {
        let pb::DowngradeResponse { header, version } = &self.response;
        JsonObjectBuilder::new().header(header.as_ref()).text("version", version).end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }

    fn table(&self) -> Option<Table> {
        None
    }
}
