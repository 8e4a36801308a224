//! Collects the license texts of everything that is linked into the programs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::crates::LinkedCrate;
use super::{files, tools};
use crate::command::root;

/// How deep to search a crate. The C libraries that crates bundle have their own license files.
const MAX_DEPTH: usize = 5;

const LICENSE_PREFIXES: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];

const INTRODUCTION: &str = "\
Third-party software in etcd, etcdctl and etcdutl

LICENSE covers quoin itself, and rust-standard-library.html covers Rust's standard library.
The programs also contain Zig's compiler runtime: MIT license, copyright Zig contributors.
Each text below follows the list of the components that it belongs to.
";

/// Writes the licenses to `directory`.
pub(super) fn write(directory: &Path, crates: &[LinkedCrate]) -> Result<(), String> {
    let rust = tools::rust_sysroot()?.join("share/doc/rust");
    files::copy(&root().join("LICENSE"), &directory.join("LICENSE"), 0o644)?;
    let standard_library = directory.join("rust-standard-library.html");
    files::copy(&rust.join("COPYRIGHT-library.html"), &standard_library, 0o644)?;

    // The components of each distinct text.
    let mut texts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut add = |path: &Path, component: String| {
        texts.entry(files::read(path)?.trim_end().to_owned()).or_default().push(component);
        Ok::<(), String>(())
    };
    let zig = tools::zig_libraries()?;
    add(&zig.join("libc/musl/COPYRIGHT"), "musl".to_owned())?;
    add(&zig.join("libunwind/LICENSE.TXT"), "LLVM libunwind".to_owned())?;
    add(&rust.join("licenses/MIT.txt"), "Zig's compiler runtime".to_owned())?;
    for linked in crates.iter().filter(|linked| linked.checksum.is_some()) {
        let title = format!("{} {} ({})", linked.id.name, linked.id.version, linked.license);
        let found = license_files(&linked.directory, MAX_DEPTH)?;
        for path in &found {
            let name = path.strip_prefix(&linked.directory).unwrap_or(path);
            add(path, format!("{title}: {}", name.display()))?;
        }
        if found.is_empty() {
            let text = standard_text(&rust.join("licenses"), &linked.license);
            let text = text.ok_or_else(|| format!("found no license text for {title}"))?;
            let authors = linked.authors.join(", ");
            let authors = if authors.is_empty() { "its authors" } else { &authors };
            add(&text, format!("{title}: standard text, copyright {authors}"))?;
        }
    }

    let rule = "=".repeat(80);
    let mut notices = INTRODUCTION.to_owned();
    for (text, components) in texts {
        notices += &format!("\n{rule}\n{}\n{rule}\n\n{text}\n", components.join("\n"));
    }
    files::write(&directory.join("THIRD-PARTY-NOTICES.txt"), notices)
}

fn license_files(directory: &Path, depth: usize) -> Result<Vec<PathBuf>, String> {
    let mut found = Vec::new();
    for path in files::list(directory)? {
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_uppercase();
        let is_named = LICENSE_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        if !path.is_dir() {
            found.extend((is_named && !name.ends_with(".RS")).then_some(path));
        } else if is_named {
            found.extend(files::list(&path)?.into_iter().filter(|inner| inner.is_file()));
        } else if depth > 0 {
            found.extend(license_files(&path, depth - 1)?);
        }
    }
    Ok(found)
}

/// Returns the text of the first alternative of an SPDX expression that `directory` has.
fn standard_text(directory: &Path, expression: &str) -> Option<PathBuf> {
    let alternatives = expression.split(" OR ").filter(|_| !expression.contains(" AND "));
    alternatives.map(|name| directory.join(format!("{name}.txt"))).find(|path| path.is_file())
}
