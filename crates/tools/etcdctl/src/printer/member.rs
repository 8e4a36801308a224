//! Formats the responses to membership changes.

use prost::Message;
use quoin_api::etcdserverpb as pb;
use quoin_cli::exit::Exit;

use super::cluster::members_json;
use super::{CtlWriter, Print, Style, Table, unsupported};

/// The result of adding, removing, updating or promoting a member.
pub(crate) struct MemberChangeResult {
    pub(crate) id: u64,
    pub(crate) change: MemberChangeOutput,
}

/// The kind of membership change, with its response.
pub(crate) enum MemberChangeOutput {
    Added(pb::MemberAddResponse),
    Removed(pb::MemberRemoveResponse),
    Updated(pb::MemberUpdateResponse),
    Promoted(pb::MemberPromoteResponse),
}

impl MemberChangeOutput {
    fn header(&self) -> Option<&pb::ResponseHeader> {
        match self {
            Self::Added(response) => response.header.as_ref(),
            Self::Removed(response) => response.header.as_ref(),
            Self::Updated(response) => response.header.as_ref(),
            Self::Promoted(response) => response.header.as_ref(),
        }
    }

    fn members(&self) -> &[pb::Member] {
        match self {
            Self::Added(response) => &response.members,
            Self::Removed(response) => &response.members,
            Self::Updated(response) => &response.members,
            Self::Promoted(response) => &response.members,
        }
    }

    /// Returns the new member, if the change added one.
    fn member(&self) -> Option<&pb::Member> {
        match self {
            Self::Added(response) => response.member.as_ref(),
            Self::Removed(_) | Self::Updated(_) | Self::Promoted(_) => None,
        }
    }
}

impl Print for MemberChangeResult {
    fn simple(&self, output: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        let done = match &self.change {
            MemberChangeOutput::Added(response)
                if response.member.as_ref().is_some_and(|it| it.is_learner) =>
            {
                "added as learner to"
            }
            MemberChangeOutput::Added(_) => "added to",
            MemberChangeOutput::Removed(_) => "removed from",
            MemberChangeOutput::Updated(_) => "updated in",
            MemberChangeOutput::Promoted(_) => "promoted in",
        };
        let cluster = self.change.header().map_or(0, |header| header.cluster_id);
        Ok(writeln!(output, "Member {:16x} {done} cluster {cluster:16x}", self.id)?)
    }

    fn fields(&self, _: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        Err(unsupported("fields"))
    }

    fn json(&self, style: Style) -> String {
        let Self { change, .. } = self;
        members_json(style, change.header(), change.member(), change.members())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(match &self.change {
            MemberChangeOutput::Added(response) => response.encode_to_vec(),
            MemberChangeOutput::Removed(response) => response.encode_to_vec(),
            MemberChangeOutput::Updated(response) => response.encode_to_vec(),
            MemberChangeOutput::Promoted(response) => response.encode_to_vec(),
        })
    }

    fn table(&self) -> Option<Table> {
        None
    }
}
