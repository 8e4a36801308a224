//! `clients`: lists the connections of all members, or those behind one key.
//!
//! One member collects the lists. This command filters, sorts and prints them (`rows`).

mod rows;

use std::cmp::Ordering;
use std::net::{IpAddr, SocketAddr};

use quoin_api::quoinpb::clients_request::Scope;
use quoin_api::quoinpb::{ClientActivity, ClientInfo, ClientsRequest, ClientsResponse};
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Flag, FlagValues};
use quoin_cli::output;
use quoin_client::{Client, Code};
use quoin_diagnose::{host_of, per_second};
use quoin_gocompat::{one_line, quote};

use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::rpc_error;
use crate::globals::Globals;
use crate::printer::rows::Rows;

static FLAGS: &[Flag] = &[
    Flag::text("prefix", "list only the clients that watch, renew or write keys with this prefix"),
    Flag::text("name", "list only the clients with this user or certificate name"),
    Flag::text("address", "list only the clients with this IP address, or address and port"),
    Flag::text(
        "sort-by",
        "member, address, user, age, watches, leases, requests, writes, bytes, unsent or library",
    )
    .with_default("requests"),
];

const HELP: &str = "\
Lists the client connections of all members, the busiest first.

With a key, it shows who holds, who waits for and who watches that key and the keys below it: a
lock, an election or a registration. Contenders are listed in the order of their queue, each with
the connection that last renewed its lease. --key KEY means the same, unless it belongs to a --cert.

Rates cover the last 5 to 10 seconds. With authentication, the command needs the root role.

$ clients --sort-by=bytes --prefix /registry/events/
$ clients /locks/backup
";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "[options] [key]",
    short: "Lists the clients, or the holders of a lock",
    long: HELP,
    group: group::INSPECTION,
    flags: FLAGS,
    exact_match_only: true,
    ..CtlCommand::new("clients", CtlAction::Clients)
};

const BEHIND_PROXY: &str = "clients behind a proxy or a load balancer appear as its connections";

/// Compares two connections by one column.
type ColumnOrder = fn(&ClientActivity, &ClientActivity) -> Ordering;

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let scope = scope_of(invocation)?;
    let order = order_of(&invocation.flags.text("sort-by"))?;
    let filter = ClientFilter::read(&invocation.flags)?;
    let mut globals = Globals::read(invocation).await?;
    globals.reads_locally = true;
    let is_json = Rows::new("clients", globals.printer)?.is_json;

    let has_key = matches!(scope, Some(Scope::Key(_)));
    let mut list = fetch(&globals.silent_client().await?, scope).await?;
    list.clients.retain(|it| filter.admits(it.client.as_ref()));
    list.claims.retain(|it| filter.admits(it.renewer.as_ref()));
    list.clients.sort_by(|a, b| order(a, b).then_with(|| place(a).cmp(&place(b))));

    if is_json {
        return output::print(&rows::json(&list));
    }
    output::print(&if has_key { rows::claims(&list) } else { rows::connections(&list.clients) })?;
    for note in unknowns(&list).iter().map(String::as_str).chain([BEHIND_PROXY]) {
        output::eprint(&format!("note: {note}\n"));
    }
    Ok(())
}

/// Returns the clients in `scope`.
pub(super) async fn fetch(client: &Client, scope: Option<Scope>) -> Result<ClientsResponse, Exit> {
    client.clients(ClientsRequest { scope }).await.map_err(|error| {
        if error.code() != Some(Code::Unimplemented) {
            return rpc_error(error);
        }
        Exit::failure(
            "etcd, older releases and gRPC proxies do not list clients: \
             add a quoin member to --endpoints",
        )
    })
}

/// Returns a sentence for each part of the truth that `list` lacks.
pub(super) fn unknowns(list: &ClientsResponse) -> Vec<String> {
    let unlisted = list.unlisted.iter().map(|it| {
        let member = one_line(it.member.as_bytes());
        format!("the clients of {member} are unknown, because {}", one_line(it.reason.as_bytes()))
    });
    let mut notes: Vec<String> = unlisted.collect();

    if list.is_unconfirmed {
        notes.push("the keys may be out of date, because the member has no quorum".to_owned());
    }
    if list.has_too_many_keys {
        notes.push("too many keys are below this one to list their holders".to_owned());
    }
    notes
}

fn scope_of(invocation: &CtlInvocation) -> Result<Option<Scope>, Exit> {
    match (&invocation.arguments[..], invocation.flags.typed("prefix")) {
        ([], prefix) => Ok(prefix.map(|prefix| Scope::Prefix(prefix.into()))),
        ([key], None) => Ok(Some(Scope::Key(key.clone().into()))),
        _ => Err(Exit::bad_arguments("clients command accepts either one key or --prefix")),
    }
}

/// Returns the order of a column: text ascending, and numbers descending.
fn order_of(column: &str) -> Result<ColumnOrder, Exit> {
    fn text(it: &ClientActivity, field: fn(&ClientInfo) -> &String) -> Option<&String> {
        it.client.as_ref().map(field)
    }
    fn age(it: &ClientActivity) -> Option<u64> {
        it.client.as_ref().map(|client| client.age_ms)
    }

    Ok(match column.to_ascii_lowercase().as_str() {
        "member" => |a, b| text(a, |it| &it.member).cmp(&text(b, |it| &it.member)),
        "address" => |a, b| place(a).cmp(&place(b)),
        "user" => |a, b| text(a, |it| &it.user).cmp(&text(b, |it| &it.user)),
        "library" => |a, b| text(a, |it| &it.library).cmp(&text(b, |it| &it.library)),
        "age" => |a, b| age(b).cmp(&age(a)),
        "watches" => |a, b| b.watchers.cmp(&a.watchers),
        "leases" => |a, b| b.leases.cmp(&a.leases),
        "requests" => |a, b| per_second(b.requests, b).total_cmp(&per_second(a.requests, a)),
        "writes" => |a, b| per_second(b.writes, b).total_cmp(&per_second(a.writes, a)),
        "bytes" => |a, b| per_second(b.written_bytes, b).total_cmp(&per_second(a.written_bytes, a)),
        "unsent" => |a, b| b.unsent_bytes.cmp(&a.unsent_bytes),
        _ => {
            let known = FLAGS.last().expect("--sort-by is the last flag").help;
            return Err(Exit::bad_arguments(format!("--sort-by must be {known}")));
        }
    })
}

/// Returns the address of a connection, in a form that sorts by number.
fn place(activity: &ClientActivity) -> Option<SocketAddr> {
    let address = &activity.client.as_ref()?.address;
    address.parse().ok().or_else(|| Some(SocketAddr::new(address.parse().ok()?, 0)))
}

/// The user and the address that a listed connection must have.
struct ClientFilter {
    name: Option<String>,
    address: Option<String>,
}

impl ClientFilter {
    fn read(flags: &FlagValues) -> Result<Self, Exit> {
        let canonical = |given: String| {
            let host = given.parse::<IpAddr>().map(|it| it.to_string());
            let address = host.or_else(|_| given.parse::<SocketAddr>().map(|it| it.to_string()));
            address.map_err(|_| {
                Exit::bad_arguments(format!("--address: {} is not an IP address", quote(&given)))
            })
        };
        let address = flags.typed("address").map(canonical).transpose()?;
        Ok(Self { name: flags.typed("name"), address })
    }

    fn admits(&self, client: Option<&ClientInfo>) -> bool {
        let has_name = |name: &String| client.is_some_and(|it| it.user == *name);
        let has_address = |address: &String| {
            client.is_some_and(|it| it.address == *address || host_of(&it.address) == *address)
        };
        self.name.as_ref().is_none_or(has_name) && self.address.as_ref().is_none_or(has_address)
    }
}
