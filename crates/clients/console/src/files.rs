//! The console's static files, embedded unmodified in the binary.

/// An embedded static file.
pub(crate) struct StaticFile {
    name: &'static str,
    pub(crate) text: &'static str,
}

impl StaticFile {
    pub(crate) fn content_type(&self) -> &'static str {
        match self.name.rsplit('.').next() {
            Some("html") => "text/html; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => "text/javascript; charset=utf-8",
        }
    }
}

/// Returns the file at `name`, a path relative to `/console/`.
pub(crate) fn find(name: &str) -> Option<&'static StaticFile> {
    let name = if name.is_empty() { "index.html" } else { name };
    FILES.iter().find(|file| file.name == name)
}

macro_rules! embed {
    ($($name:literal,)*) => {
        &[$(StaticFile { name: $name, text: include_str!(concat!("../page/", $name)) }),*]
    };
}

static FILES: &[StaticFile] = embed! {
    "access/roles.js",
    "access/users.js",
    "address.js",
    "api.js",
    "bytes.js",
    "chart.js",
    "console.css",
    "dialog.js",
    "diff.js",
    "difference.js",
    "dom.js",
    "edit.js",
    "findings.js",
    "format.js",
    "history.js",
    "icon.svg",
    "identity.js",
    "index.html",
    "keys.css",
    "keys/change.js",
    "keys/command.js",
    "keys/deleted.js",
    "keys/match.js",
    "keys/prefix.js",
    "keys/remove.js",
    "keys/search.js",
    "keys/source.js",
    "keys/undo.js",
    "keys/v2.js",
    "keys/validate.js",
    "keys/versions.js",
    "leases/keys.js",
    "limits/edit.js",
    "limits/limit.js",
    "main.js",
    "members.js",
    "monitor.js",
    "prometheus.js",
    "shell.js",
    "signin.js",
    "survey.js",
    "tab.js",
    "tree.js",
    "value.js",
    "views/access.js",
    "views/clients.js",
    "views/keys.js",
    "views/leases.js",
    "views/limits.js",
    "views/metrics.js",
    "views/overview.js",
    "views/watch.js",
    "watch/events.js",
    "watch/follower.js",
};
