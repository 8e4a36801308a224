//! Formats a list of clients as a table or as JSON. Every text that a client chose is escaped.

use std::ops::Range;

use quoin_api::quoinpb::{ClientActivity, ClientInfo, ClientsResponse, KeyClaim};
use quoin_diagnose::{per_second, user_of};
use quoin_gocompat::{escape_controls, json_string, one_line, size};

use crate::printer::json::{JsonObjectBuilder, array};

/// A longer cell does not widen its column.
const WIDTH_MAX: usize = 64;

pub(super) fn connections(clients: &[ClientActivity]) -> String {
    let row = |it: &ClientActivity| {
        let client = it.client.clone().unwrap_or_default();
        let [member, address, user, library] = identity(&client);
        let age = match (client.is_closed, it.connections) {
            (false, _) => duration(client.age_ms),
            (true, 1) => "closed".to_owned(),
            (true, count) => format!("{count} closed"),
        };
        vec![
            member,
            address,
            user,
            age,
            it.watchers.to_string(),
            it.leases.to_string(),
            format!("{:.1}", per_second(it.requests, it)),
            format!("{:.1}", per_second(it.writes, it)),
            size(per_second(it.written_bytes, it) as u64),
            size(it.unsent_bytes),
            library,
        ]
    };
    let headings =
        "MEMBER ADDRESS USER AGE WATCHES LEASES REQUESTS/S WRITES/S BYTES/S UNSENT LIBRARY";
    table(headings, 3..10, clients.iter().map(row).collect())
}

/// Formats the holders and the waiters of a key, and then its watchers.
pub(super) fn claims(list: &ClientsResponse) -> String {
    if list.claims.is_empty() && list.clients.is_empty() {
        return "no matching holder, waiter or watcher is listed\n".to_owned();
    }

    let claim = |it: &KeyClaim| {
        let mut cells = vec![role(it).to_owned(), one_line(&it.key)];
        if it.lease == 0 {
            cells.push("none".to_owned());
            return cells;
        }

        cells.extend([format!("{:016x}", it.lease), format!("{}s", it.ttl)]);
        let Some(renewer) = &it.renewer else {
            cells.push("unknown".to_owned());
            return cells;
        };
        cells.push(format!("{} ago", duration(it.renewed_ago_ms)));
        let [member, address, user, library] = identity(renewer);
        let address = if renewer.is_closed { format!("{address} (closed)") } else { address };
        cells.extend([member, address, user, library]);
        cells
    };
    let watcher = |it: &ClientActivity| {
        let mut cells = ["watches", "-", "-", "-", "-"].map(str::to_owned).to_vec();
        cells.extend(identity(&it.client.clone().unwrap_or_default()));
        cells
    };

    let rows = list.claims.iter().map(claim).chain(list.clients.iter().map(watcher));
    table("ROLE KEY LEASE TTL RENEWED MEMBER ADDRESS USER LIBRARY", 3..5, rows.collect())
}

pub(super) fn json(list: &ClientsResponse) -> String {
    let activity = |it: &ClientActivity| {
        let rate = |count| format!("{:.1}", per_second(count, it));
        client_json(&it.client.clone().unwrap_or_default())
            .with("connections", &it.connections.to_string())
            .with("watches", &it.watchers.to_string())
            .with("leases", &it.leases.to_string())
            .with("requests_per_second", &rate(it.requests))
            .with("writes_per_second", &rate(it.writes))
            .with("bytes_per_second", &rate(it.written_bytes))
            .with("unsent_bytes", &it.unsent_bytes.to_string())
            .end()
    };
    let claim = |it: &KeyClaim| {
        let renewer = it.renewer.as_ref().map(client_json);
        let renewer =
            renewer.map(|json| json.with("renewed_ago_ms", &it.renewed_ago_ms.to_string()));
        JsonObjectBuilder::new()
            .text("role", role(it))
            .bytes("key", &it.key)
            .number("create_revision", it.create_revision)
            .number("lease", it.lease)
            .number("ttl", it.ttl)
            .with_some("renewer", renewer.map(JsonObjectBuilder::end))
            .end()
    };

    let list = JsonObjectBuilder::new()
        .number("revision", list.header.map_or(0, |header| header.revision))
        .with("claims", &array(&Vec::from_iter(list.claims.iter().map(claim))))
        .with("clients", &array(&Vec::from_iter(list.clients.iter().map(activity))))
        .texts("unknown", &super::unknowns(list));
    list.end() + "\n"
}

fn client_json(client: &ClientInfo) -> JsonObjectBuilder {
    // JSON leaves some control characters as they are.
    let escaped = |text: &str| json_string(escape_controls(text.as_bytes()).as_bytes());
    JsonObjectBuilder::new()
        .text("member", &client.member)
        .text("address", &client.address)
        .with("user", &escaped(&client.user))
        .bool("has_other_users", client.has_other_users)
        .with("library", &escaped(&client.library))
        .number("age_ms", client.age_ms)
        .bool("closed", client.is_closed)
}

fn role(claim: &KeyClaim) -> &'static str {
    if claim.is_waiting { "waits" } else { "holds" }
}

/// Returns the cells for the member, the address, the user and the library.
fn identity(client: &ClientInfo) -> [String; 4] {
    let [member, address, library] =
        [&client.member, &client.address, &client.library].map(|text| one_line(text.as_bytes()));
    let cells = [member, address, user_of(client), library];
    cells.map(|cell| if cell.is_empty() { "-".to_owned() } else { cell })
}

fn duration(ms: u64) -> String {
    match ms / 1000 {
        seconds @ ..120 => format!("{seconds}s"),
        seconds @ 120..7200 => format!("{}m", seconds / 60),
        seconds @ 7200..172_800 => format!("{}h", seconds / 3600),
        seconds => format!("{}d", seconds / 86_400),
    }
}

/// Aligns `rows` under the words of `headings`. The columns in `numeric` are aligned on the right.
fn table(headings: &str, numeric: Range<usize>, mut rows: Vec<Vec<String>>) -> String {
    rows.insert(0, headings.split(' ').map(str::to_owned).collect());
    let width = |at: usize| {
        let cells = rows.iter().filter_map(|row| row.get(at));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0).min(WIDTH_MAX)
    };
    let widths: Vec<usize> = (0..rows[0].len()).map(width).collect();

    let line = |row: &Vec<String>| {
        let cells = row.iter().zip(&widths).enumerate().map(|(at, (cell, width))| {
            if numeric.contains(&at) { format!("{cell:>width$}") } else { format!("{cell:width$}") }
        });
        format!("{}\n", cells.collect::<Vec<_>>().join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}
