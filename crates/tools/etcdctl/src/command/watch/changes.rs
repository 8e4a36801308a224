//! `watch --diff`: prints each event with its time, its revision and a diff of the value.
//!
//! The time is the event's arrival at the client, because etcd stores no timestamps. Values are
//! decoded before comparison, so Kubernetes objects are compared field by field.

use std::time::{SystemTime, UNIX_EPOCH};

use quoin_api::mvccpb::Event;
use quoin_api::mvccpb::event::EventType;
use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_client::{Watch, WatchUpdate};
use quoin_gocompat::one_line;
use quoin_kubernetes::difference;
use time::OffsetDateTime;

pub(super) const FLAG: Flag =
    Flag::bool("diff", "show the time, revision and value diff of each event");

/// Prints each event until the watch is canceled.
pub(super) async fn follow(watch: &mut Watch) -> Result<(), Exit> {
    while let Some(WatchUpdate { response, error }) = watch.next().await {
        if let Some(error) = error {
            super::report_cancel(&response, &error);
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let text: String = response
            .events
            .iter()
            .map(|event| format_event(event, now.as_secs().cast_signed()))
            .collect();
        output::print(&text)?;
    }
    Ok(())
}

fn format_event(event: &Event, seconds: i64) -> String {
    let pair = event.kv.clone().unwrap_or_default();
    let time = OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let (hour, minute, second) = time.to_hms();
    let what = match (event.r#type == i32::from(EventType::Delete), pair.version) {
        (true, _) => "deleted",
        (false, 1) => "created",
        (false, _) => "changed",
    };
    let (date, key) = (time.date(), one_line(&pair.key));
    let old = event.prev_kv.as_ref().map(|pair| &pair.value[..]);
    let new = (what != "deleted").then_some(&pair.value[..]);
    format!(
        "{date}T{hour:02}:{minute:02}:{second:02}Z revision {}: {what} {key}\n{}",
        pair.mod_revision,
        difference(old, new)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use quoin_api::mvccpb::KeyValue;

    fn pair(value: &str, version: i64) -> KeyValue {
        let value = value.to_owned().into();
        KeyValue { key: "k".into(), value, version, mod_revision: 7, ..KeyValue::default() }
    }

    #[track_caller]
    fn check(old: Option<&str>, new: Option<&str>, expected: &str) {
        let event = Event {
            r#type: if new.is_some() { 0 } else { 1 },
            kv: Some(pair(new.unwrap_or_default(), if old.is_some() { 2 } else { 1 })),
            prev_kv: old.map(|value| pair(value, 1)),
        };
        let line = "2023-11-14T22:13:20Z revision 7: ";
        assert_eq!(format_event(&event, 1_700_000_000), format!("{line}{expected}"));
    }

    #[test]
    fn event_is_printed_as_a_diff() {
        check(None, Some("10"), "created k\n+ 10\n");
        check(Some("10"), Some("20"), "changed k\n- 10\n+ 20\n");
        check(Some("20"), None, "deleted k\n- 20\n");
        check(Some("same"), Some("same"), "changed k\n");
    }
}
