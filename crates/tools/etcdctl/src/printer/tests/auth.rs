//! Tests the output for users, roles, leadership transfers and downgrades.

use quoin_api::authpb::Permission;
use quoin_api::authpb::permission::Type;
use quoin_api::etcdserverpb::downgrade_request::DowngradeAction;

use super::super::auth::{AuthChangeOutput, RoleOutput, UserOutput};
use super::super::cluster::{DowngradeOutput, MoveLeaderOutput};
use super::*;

const HEADER: &str = "{\"header\":{\"cluster_id\":15118495548433857066,\
                      \"member_id\":13668033151171901709,\"revision\":5,\"raft_term\":2}";

fn permission(kind: Type, key: &'static str, range_end: &'static str) -> Permission {
    Permission { perm_type: kind.into(), key: key.into(), range_end: range_end.into() }
}

fn role(name: &str, perm: Vec<Permission>) -> RoleOutput {
    RoleOutput {
        name: name.to_owned(),
        response: pb::AuthRoleGetResponse { header: header(5), perm },
    }
}

#[test]
fn roles() {
    let role = role(
        "r1",
        vec![
            permission(Type::Read, "\0", "\0"),
            permission(Type::Write, "a", "b"),
            permission(Type::Readwrite, "b", "\0"),
            permission(Type::Read, "b", "d"),
            permission(Type::Readwrite, "c", ""),
        ],
    );
    check(
        |output| printer("simple", false).print(output, &role),
        "Role r1\nKV Read:\n\t[\0, <open ended>\n\t[b, <open ended>\n\t[b, d)\n\tc\n\
         KV Write:\n\t[a, b) (prefix a)\n\t[b, <open ended>\n\tc\n",
    );
    check(
        |output| printer("json", true).print(output, &role),
        format!(
            "{HEADER},\"perm\":[{{\"key\":\"AA==\",\"range_end\":\"AA==\"}},\
             {{\"permType\":1,\"key\":\"YQ==\",\"range_end\":\"Yg==\"}},\
             {{\"permType\":2,\"key\":\"Yg==\",\"range_end\":\"AA==\"}},\
             {{\"key\":\"Yg==\",\"range_end\":\"ZA==\"}},{{\"permType\":2,\"key\":\"Yw==\"}}]}}\n"
        ),
    );
    let one = self::role("r", vec![permission(Type::Readwrite, "c", "")]);
    check(
        |output| printer("fields", false).print(output, &one),
        "\"ClusterID\" : 15118495548433857066\n\"MemberID\" : 13668033151171901709\n\
         \"Revision\" : 5\n\"RaftTerm\" : 2\n\"PermType\" :  READWRITE\n\"Key\" : \"c\"\n\
         \"RangeEnd\" : \"\"\n",
    );
}

#[test]
fn root_role_shows_full_access() {
    check(
        |output| printer("simple", false).print(output, &role("root", Vec::new())),
        "Role root\nKV Read:\n\t[, <open ended>\nKV Write:\n\t[, <open ended>\n",
    );
    check(
        |output| printer("simple", false).print(output, &role("other", Vec::new())),
        "Role other\nKV Read:\nKV Write:\n",
    );
}

#[test]
fn users_and_lists() {
    let roles = vec!["r1".to_owned(), "r2".to_owned()];
    let response = pb::AuthUserGetResponse { header: header(5), roles: roles.clone() };
    let user = UserOutput { name: "u".to_owned(), response };
    check(|output| printer("simple", false).print(output, &user), "User: u\nRoles: r1 r2\n");
    let json = format!("{HEADER},\"roles\":[\"r1\",\"r2\"]}}\n");
    check(|output| printer("json", false).print(output, &user), &json);
    assert_unsupported(printer("fields", false).print(&mut Vec::new(), &user), "fields");
    let list = pb::AuthRoleListResponse { header: header(5), roles: roles.clone() };
    check(|output| printer("simple", false).print(output, &list), "r1\nr2\n");
    check(|output| printer("json", false).print(output, &list), &json);
    let mut fields = Vec::new();
    printer("fields", false).print(&mut fields, &list).unwrap();
    assert!(fields.ends_with(b"\"Roles\" : \"r1\" \"r2\"\n"));
    let list = pb::AuthUserListResponse { header: header(5), users: roles };
    check(|output| printer("simple", false).print(output, &list), "r1\nr2\n");
    assert_unsupported(printer("fields", false).print(&mut Vec::new(), &list), "fields");
}

#[test]
fn auth_change_and_status() {
    let changed = AuthChangeOutput { text: "Role r created".to_owned(), header: header(5) };
    check(|output| printer("simple", false).print(output, &changed), "Role r created\n");
    check(|output| printer("json", false).print(output, &changed), format!("{HEADER}}}\n"));
    assert_unsupported(printer("table", false).print(&mut Vec::new(), &changed), "table");
    let off = pb::AuthStatusResponse { header: header(5), enabled: false, auth_revision: 1 };
    check(
        |output| printer("simple", false).print(output, &off),
        "Authentication Status: false\nAuthRevision: 1\n",
    );
    let json = format!("{HEADER},\"authRevision\":1}}\n");
    check(|output| printer("json", false).print(output, &off), json);
    assert_unsupported(printer("fields", false).print(&mut Vec::new(), &off), "fields");
}

#[test]
fn leaders_and_downgrades() {
    let transfer = MoveLeaderOutput { from: 0x0a, to: 0xbdae_9bbc, response: Default::default() };
    check(
        |output| printer("simple", false).print(output, &transfer),
        "Leadership transferred from a to bdae9bbc\n",
    );
    check(|output| printer("json", false).print(output, &transfer), "{}\n");
    assert_unsupported(printer("fields", false).print(&mut Vec::new(), &transfer), "fields");
    let response = pb::DowngradeResponse { header: header(5), version: "3.7".to_owned() };
    let downgrade = DowngradeOutput { action: DowngradeAction::Validate, response };
    check(
        |output| printer("simple", false).print(output, &downgrade),
        "Downgrade validate success, cluster version 3.7\n",
    );
    let json = format!("{HEADER},\"version\":\"3.7\"}}\n");
    check(|output| printer("json", false).print(output, &downgrade), json);
    assert_unsupported(printer("fields", false).print(&mut Vec::new(), &downgrade), "fields");
}
