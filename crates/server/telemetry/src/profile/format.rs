//! The pprof format: a gzip-compressed `profile.proto` message.
//!
//! Strings, functions and locations are stored once in tables and referenced by index or ID.

use std::collections::HashMap;
use std::io::Write as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;

/// pprof's `Profile` message.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Profile {
    #[prost(message, repeated, tag = "1")]
    pub(crate) sample_type: Vec<ValueType>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) sample: Vec<ProfileSample>,
    #[prost(message, repeated, tag = "4")]
    location: Vec<ProfileLocation>,
    #[prost(message, repeated, tag = "5")]
    function: Vec<Function>,
    #[prost(string, repeated, tag = "6")]
    string_table: Vec<String>,
    #[prost(int64, tag = "9")]
    time_nanos: i64,
    #[prost(int64, tag = "10")]
    duration_nanos: i64,
    #[prost(message, optional, tag = "11")]
    period_type: Option<ValueType>,
    #[prost(int64, tag = "12")]
    period: i64,
}

/// The type and unit of a sample value, as string table indexes.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct ValueType {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(int64, tag = "2")]
    unit: i64,
}

/// The values recorded for one stack, innermost frame first.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ProfileSample {
    #[prost(uint64, repeated, tag = "1")]
    location_id: Vec<u64>,
    #[prost(int64, repeated, tag = "2")]
    pub(crate) value: Vec<i64>,
    #[prost(message, repeated, tag = "3")]
    label: Vec<Label>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Label {
    #[prost(int64, tag = "1")]
    key: i64,
    #[prost(int64, tag = "2")]
    text: i64,
}

#[derive(Clone, PartialEq, Message)]
struct ProfileLocation {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(message, repeated, tag = "4")]
    line: Vec<ProfileLine>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct ProfileLine {
    #[prost(uint64, tag = "1")]
    function_id: u64,
    #[prost(int64, tag = "2")]
    line: i64,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Function {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(int64, tag = "2")]
    name: i64,
    #[prost(int64, tag = "3")]
    system_name: i64,
    #[prost(int64, tag = "4")]
    file_name: i64,
}

/// A source position: function, file and line.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct SourceLine {
    pub(crate) function: String,
    pub(crate) file: String,
    pub(crate) line: i64,
}

/// Builds a profile, deduplicating its strings, functions and locations.
pub(crate) struct ProfileBuilder {
    profile: Profile,
    texts: HashMap<String, i64>,
    functions: HashMap<(String, String), u64>,
    /// Location IDs by source positions. With inlining, one address has several positions.
    locations: HashMap<Vec<SourceLine>, u64>,
}

impl Profile {
    /// Returns an empty profile with the given (type, unit) sample types.
    pub(crate) fn of(kinds: &[(&str, &str)]) -> Self {
        ProfileBuilder::new(kinds).finish()
    }

    /// Formats the profile as text, like Go's `debug=1` output.
    pub(crate) fn text(&self, name: &str) -> String {
        let count = |sample: &ProfileSample| sample.value.first().copied().unwrap_or(0);
        let total: i64 = self.sample.iter().map(count).sum();
        let mut text = format!("{name} profile: total {total}\n");
        for sample in &self.sample {
            let numbers: Vec<String> = sample.value.iter().map(i64::to_string).collect();
            let names = sample.location_id.iter().map(|id| self.name_of(*id));
            let names: Vec<&str> = names.collect();
            text.push_str(&format!("{} @ {}\n", numbers.join(" "), names.join(" ")));
        }
        text
    }

    fn name_of(&self, location: u64) -> &str {
        let found = || {
            let location = self.location.iter().find(|found| found.id == location)?;
            let function = location.line.first()?.function_id;
            let function = self.function.iter().find(|found| found.id == function)?;
            self.string_table.get(usize::try_from(function.name).ok()?)
        };
        found().map_or("", String::as_str)
    }

    /// Encodes the profile as gzip-compressed protobuf for `go tool pprof`.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        let written = encoder.write_all(&self.encode_to_vec());
        written.and_then(|()| encoder.finish()).expect("writing to a Vec cannot fail")
    }
}

impl ProfileBuilder {
    pub(crate) fn new(kinds: &[(&str, &str)]) -> Self {
        let mut new = Self {
            profile: Profile::default(),
            texts: HashMap::new(),
            functions: HashMap::new(),
            locations: HashMap::new(),
        };
        // pprof requires string 0 to be empty.
        new.text("");
        new.profile.sample_type = kinds.iter().map(|(what, unit)| new.kind(what, unit)).collect();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        new.profile.time_nanos = nanos(now);
        new
    }

    /// Sets the sampling period and the duration of the profile.
    pub(crate) fn set_period(&mut self, what: &str, period: Duration, duration: Duration) {
        self.profile.period_type = Some(self.kind(what, "nanoseconds"));
        self.profile.period = nanos(period);
        self.profile.duration_nanos = nanos(duration);
    }

    /// Adds a sample. Each frame of `stack` lists one source position, or several if inlined.
    pub(crate) fn add(
        &mut self,
        stack: Vec<Vec<SourceLine>>,
        value: Vec<i64>,
        thread: Option<&str>,
    ) {
        let location_id =
            stack.into_iter().map(|source_lines| self.location(source_lines)).collect();
        let label = thread.map(|name| Label { key: self.text("thread"), text: self.text(name) });
        let label = label.into_iter().collect();
        self.profile.sample.push(ProfileSample { location_id, value, label });
    }

    pub(crate) fn finish(self) -> Profile {
        self.profile
    }

    fn kind(&mut self, what: &str, unit: &str) -> ValueType {
        ValueType { kind: self.text(what), unit: self.text(unit) }
    }

    fn text(&mut self, text: &str) -> i64 {
        if let Some(number) = self.texts.get(text) {
            return *number;
        }
        let number = i64::try_from(self.texts.len()).unwrap_or(i64::MAX);
        self.texts.insert(text.to_owned(), number);
        self.profile.string_table.push(text.to_owned());
        number
    }

    fn location(&mut self, source_lines: Vec<SourceLine>) -> u64 {
        if let Some(id) = self.locations.get(&source_lines) {
            return *id;
        }
        let line = source_lines
            .iter()
            .map(|source_line| ProfileLine {
                function_id: self.function(source_line),
                line: source_line.line,
            })
            .collect();
        let id = self.locations.len() as u64 + 1;
        self.locations.insert(source_lines, id);
        self.profile.location.push(ProfileLocation { id, line });
        id
    }

    fn function(&mut self, source_line: &SourceLine) -> u64 {
        let key = (source_line.function.clone(), source_line.file.clone());
        if let Some(id) = self.functions.get(&key) {
            return *id;
        }
        let (name, file_name) = (self.text(&source_line.function), self.text(&source_line.file));
        let id = self.functions.len() as u64 + 1;
        self.functions.insert(key, id);
        self.profile.function.push(Function { id, name, system_name: name, file_name });
        id
    }
}

fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flate2::read::GzDecoder;

    use super::*;

    #[test]
    fn tables_are_deduplicated() {
        let source_line =
            |function: &str| SourceLine { function: function.into(), file: "f".into(), line: 1 };
        let mut builder = ProfileBuilder::new(&[("samples", "count")]);
        builder.add(
            vec![vec![source_line("a"), source_line("b")], vec![source_line("c")]],
            vec![2],
            Some("t"),
        );
        builder.add(vec![vec![source_line("c")]], vec![3], None);
        let profile = builder.finish();
        assert_eq!((profile.location.len(), profile.function.len()), (2, 3));
        assert_eq!(profile.string_table[0], "");
        assert_eq!(profile.text("x"), "x profile: total 5\n2 @ a c\n3 @ c\n");
        let mut bytes = Vec::new();
        GzDecoder::new(&profile.encode()[..]).read_to_end(&mut bytes).unwrap();
        assert_eq!(Profile::decode(&bytes[..]).unwrap(), profile);
    }
}
