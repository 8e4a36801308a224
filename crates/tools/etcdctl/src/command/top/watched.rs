//! `top --watched`: lists the keys and ranges with the most watchers, summed over all endpoints.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quoin_api::quoinpb::WatchedRange;
use quoin_cli::exit::Exit;
use quoin_cli::output;
use quoin_client::{Code, prefix_end};
use quoin_gocompat::one_line;

use crate::command::key::ZERO;
use crate::errors::rpc_error;
use crate::globals::Globals;
use crate::printer::json::JsonObjectBuilder;
use crate::printer::rows::{Rows, StreamedRow};

pub(super) async fn run(globals: &Globals, prefix: Bytes, limit: usize) -> Result<(), Exit> {
    let mut rows = Rows::new("ranges", globals.printer)?;
    let client = globals.silent_client().await?;

    let mut counts: BTreeMap<(Bytes, Bytes), u64> = BTreeMap::new();
    let mut members = BTreeSet::new();
    let mut revision = 0;
    for endpoint in &globals.endpoints {
        let response = client.watched(endpoint, prefix.clone()).await.map_err(|error| {
            if error.code() != Some(Code::Unimplemented) {
                return rpc_error(error);
            }
            Exit::failure(format!(
                "{endpoint} does not report watched ranges: use only quoin members in --endpoints"
            ))
        })?;

        let header = response.header.unwrap_or_default();
        // Two endpoints may refer to the same member; count it once.
        if !members.insert(header.member_id) {
            continue;
        }

        revision = header.revision.max(revision);
        if response.partial {
            output::eprint(&format!("{endpoint} has too many watchers to count all of them\n"));
        }
        for range in response.ranges {
            let count = counts.entry((range.key, range.range_end)).or_default();
            *count = count.saturating_add(range.watchers);
        }
    }

    let range = |((key, range_end), watchers)| WatchedRange { key, range_end, watchers };
    let mut ranges: Vec<WatchedRange> = counts.into_iter().map(range).collect();
    ranges.sort_by_key(|range| Reverse(range.watchers));
    ranges.truncate(limit);

    output::with(|output| {
        rows.begin(output, revision)?;
        rows.write(output, &ranges)?;
        rows.end(output, JsonObjectBuilder::new())
    })
}

impl StreamedRow for WatchedRange {
    /// Formats the range in the argument syntax of `watch` and `get`.
    fn line(&self, _: bool) -> Vec<u8> {
        let end = match &self.range_end[..] {
            [] => String::new(),
            ZERO => " --from-key".to_owned(),
            end if end == prefix_end(&self.key) => " --prefix".to_owned(),
            end => format!(" {}", one_line(end)),
        };
        format!("{}\t{}{end}\n", self.watchers, one_line(&self.key)).into_bytes()
    }

    fn json(&self) -> String {
        let range =
            JsonObjectBuilder::new().bytes("key", &self.key).bytes("range_end", &self.range_end);
        range.number("watchers", self.watchers).end()
    }
}
