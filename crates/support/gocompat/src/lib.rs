//! Go-compatible parsing and formatting, for input and output that must match etcd.
//!
//! Flags, environment variables and files are parsed as in Go's standard library, with the same
//! error messages. Strings, durations and sizes are formatted as in Go.
//!
//! Invariants:
//! - Formatted values parse back to the same value.
//! - Formatting accepts arbitrary bytes and never panics.
//!
//! Where to look:
//! - `json_reader` and `url` parse input within limits, and `quote` escapes output.

mod duration;
mod flag;
mod json;
mod json_reader;
mod json_scanner;
mod number;
mod path;
mod pem;
mod processors;
mod quote;
mod size;
mod system;
mod timestamp;
mod url;

pub use duration::GoDuration;
pub use flag::split_flag;
pub use json::{json_string, push_json_string, read_json_escape};
pub use json_reader::JsonReader;
pub use json_scanner::{JsonEnd, JsonLimits, JsonScanner};
pub use number::{Base, NumberError, format_id, parse_bool, parse_int, parse_uint};
pub use path::{canonical_path, clean_path, escape_path, escape_query, unescape};
pub use pem::{PemBlock, pem_blocks};
pub use processors::max_processors;
pub use quote::{Quoted, escape_controls, hex_escape, one_line, quote, split_quoted, unquote};
pub use size::{parse_size, size};
pub use system::{connect_error_text, read_file, system_error};
pub use timestamp::{format_rfc3339, parse_rfc3339};
pub use url::{Scheme, Url, UrlParts, dialed_host_port, split_fragment, split_host_port};
