//! Builds the dependency graph between a crate's modules from its source.
//!
//! A module uses another if its code names an item that the other defines. Re-exports are resolved
//! to the definition. Neither a re-export nor `mod child;` counts as a use, and test code is
//! ignored. A macro-generated item belongs to the module that invokes the macro.
//!
//! See `cycles` for the rule that checks the graph.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::{TokenStream, TokenTree};
use syn::visit::{self, Visit};
use syn::{Attribute, Item, UseTree, Visibility};

/// Parsed source files, keyed by path.
pub(super) type Sources = BTreeMap<String, syn::File>;

/// Maximum length of a re-export chain that name resolution follows.
const MAX_REEXPORTS: usize = 8;

/// A reference from one file to an item defined in another file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Use {
    pub(super) from: String,
    pub(super) to: String,
    pub(super) line: usize,
    /// The item's path as written in the source, without generic arguments.
    pub(super) path: String,
}

/// Returns the references between the files of the crate whose root file is `root`.
pub(super) fn uses(root: &str, sources: &Sources) -> BTreeSet<Use> {
    let mut tree = Tree { modules: Vec::new(), sources };
    let directory = root.rsplit_once('/').map_or("", |(directory, _)| directory);
    tree.add_file(root, directory, None);
    let mut uses = BTreeSet::new();
    for (id, module) in tree.modules.iter().enumerate() {
        for named in &module.names {
            let Some(Resolved::Item(owner)) = tree.find(id, &named.path, MAX_REEXPORTS) else {
                continue;
            };
            let (from, to) = (module.file.clone(), tree.modules[owner].file.clone());
            if from != to {
                uses.insert(Use { from, to, line: named.line, path: named.path.join("::") });
            }
        }
    }
    uses
}

/// Returns true if `attributes` contains `#[cfg(test)]`.
pub(super) fn is_test(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| {
        let condition = attribute.parse_args::<syn::Path>();
        attribute.path().is_ident("cfg") && condition.is_ok_and(|path| path.is_ident("test"))
    })
}

/// Returns the attributes of `item`, or an empty slice for item kinds that tidy does not inspect.
pub(super) fn attributes(item: &Item) -> &[Attribute] {
    match item {
        Item::Const(item) => &item.attrs,
        Item::Enum(item) => &item.attrs,
        Item::Fn(item) => &item.attrs,
        Item::Impl(item) => &item.attrs,
        Item::Macro(item) => &item.attrs,
        Item::Mod(item) => &item.attrs,
        Item::Static(item) => &item.attrs,
        Item::Struct(item) => &item.attrs,
        Item::Trait(item) => &item.attrs,
        Item::Type(item) => &item.attrs,
        Item::Use(item) => &item.attrs,
        _ => &[],
    }
}

/// The target of a resolved path: a module, or an item. Both variants hold a module index.
#[derive(Clone, Copy)]
enum Resolved {
    Module(usize),
    Item(usize),
}

/// The modules of one crate, with the crate root at index 0.
struct Tree<'a> {
    modules: Vec<Module>,
    sources: &'a Sources,
}

/// A module's declarations and imports, and the paths that its code references.
#[derive(Default)]
struct Module {
    file: String,
    parent: Option<usize>,
    children: BTreeMap<String, usize>,
    items: BTreeSet<String>,
    /// Maps each name bound by `use` to the imported path.
    imports: BTreeMap<String, Vec<String>>,
    globs: Vec<Vec<String>>,
    names: Vec<PathRef>,
}

/// A path referenced in the source, with its line number.
struct PathRef {
    path: Vec<String>,
    line: usize,
}

impl Tree<'_> {
    /// Adds the module in `file` and its submodules, whose files are in `directory`. Returns the
    /// module's index, or `None` if the file is unknown.
    fn add_file(&mut self, file: &str, directory: &str, parent: Option<usize>) -> Option<usize> {
        let source = self.sources.get(file)?;
        Some(self.add_module(file, directory, parent, &source.items))
    }

    fn add_module(
        &mut self,
        file: &str,
        directory: &str,
        parent: Option<usize>,
        items: &[Item],
    ) -> usize {
        let id = self.modules.len();
        self.modules.push(Module { file: file.to_owned(), parent, ..Module::default() });
        for item in items.iter().filter(|item| !is_test(attributes(item))) {
            if let Item::Mod(child) = item {
                let name = child.ident.to_string();
                let below = format!("{directory}/{name}");
                let child = match &child.content {
                    Some((_, items)) => Some(self.add_module(file, &below, Some(id), items)),
                    None => self.add_file(&format!("{below}.rs"), &below, Some(id)),
                };
                self.modules[id].children.extend(child.map(|child| (name, child)));
            } else {
                self.modules[id].items.extend(defined_name(item));
                self.modules[id].visit_item(item);
            }
        }
        id
    }

    /// Resolves `path` as written in the module `from`. Returns `None` for items of other crates
    /// and for local names.
    fn find(&self, from: usize, path: &[String], reexports: usize) -> Option<Resolved> {
        let mut at = from;
        let mut is_known = false;
        for (position, segment) in path.iter().enumerate() {
            let is_last = position + 1 == path.len();
            let module = &self.modules[at];
            match segment.as_str() {
                "crate" => at = 0,
                "self" => {}
                "super" => at = module.parent?,
                // A module and a function may share a name. Only the module can precede another
                // segment.
                name if module.items.contains(name) && is_last => return Some(Resolved::Item(at)),
                name if module.children.contains_key(name) => at = module.children[name],
                name if module.items.contains(name) => return Some(Resolved::Item(at)),
                name => match self.find_import(at, name, reexports) {
                    Import::Found(Resolved::Module(id)) => at = id,
                    Import::Found(item) => return Some(item),
                    Import::OtherCrate => return None,
                    Import::Unknown => return is_known.then_some(Resolved::Item(at)),
                },
            }
            is_known = true;
        }
        Some(Resolved::Module(at))
    }

    /// Resolves `name` through the explicit and glob imports of the module `at`.
    fn find_import(&self, at: usize, name: &str, reexports: usize) -> Import {
        let Some(reexports) = reexports.checked_sub(1) else { return Import::Unknown };
        let module = &self.modules[at];
        if let Some(path) = module.imports.get(name) {
            return self.find(at, path, reexports).map_or(Import::OtherCrate, Import::Found);
        }
        for glob in &module.globs {
            let Some(Resolved::Module(id)) = self.find(at, glob, reexports) else { continue };
            let name = [name.to_owned()];
            if let Some(place) = self.find(id, &name, reexports).filter(|_| id != at) {
                return Import::Found(place);
            }
        }
        Import::Unknown
    }
}

enum Import {
    Found(Resolved),
    OtherCrate,
    Unknown,
}

impl Module {
    fn name(&mut self, path: Vec<String>, line: usize) {
        self.names.push(PathRef { path, line });
    }

    /// Records the names that a `use` binds. A private import also counts as a reference, which
    /// covers traits that no other path names.
    fn import(&mut self, tree: &UseTree, prefix: &[String], is_private: bool) {
        let below = |name: &syn::Ident| [prefix, &[name.to_string()]].concat();
        let (name, path, line) = match tree {
            UseTree::Path(tree) => return self.import(&tree.tree, &below(&tree.ident), is_private),
            UseTree::Group(group) => {
                return group.items.iter().for_each(|tree| self.import(tree, prefix, is_private));
            }
            UseTree::Glob(_) => return self.globs.push(prefix.to_vec()),
            // `use a::b::{self}` binds `b`.
            UseTree::Name(tree) if tree.ident == "self" => {
                let Some(name) = prefix.last() else { return };
                (name.clone(), prefix.to_vec(), tree.ident.span().start().line)
            }
            UseTree::Name(tree) => {
                (tree.ident.to_string(), below(&tree.ident), tree.ident.span().start().line)
            }
            UseTree::Rename(tree) => {
                (tree.rename.to_string(), below(&tree.ident), tree.ident.span().start().line)
            }
        };

        if is_private {
            self.name(path.clone(), line);
        }
        // Skip `use name;` of a local macro, which would resolve to itself.
        if path.len() > 1 || path[0] != name {
            self.imports.insert(name, path);
        }
    }

    /// Records the paths in a macro's unparsed arguments, treating identifiers joined by `::` as a
    /// path.
    fn name_tokens(&mut self, tokens: TokenStream) {
        let mut path = Vec::new();
        let mut line = 0;
        let mut colons = 0;
        for token in tokens {
            match token {
                TokenTree::Punct(punct) if punct.as_char() == ':' => {
                    colons += 1;
                    continue;
                }
                TokenTree::Ident(ident) => {
                    if colons != 2 && !path.is_empty() {
                        self.name(std::mem::take(&mut path), line);
                    }
                    line = ident.span().start().line;
                    path.push(ident.to_string());
                }
                TokenTree::Group(group) => self.name_tokens(group.stream()),
                TokenTree::Punct(_) | TokenTree::Literal(_) if !path.is_empty() => {
                    self.name(std::mem::take(&mut path), line);
                }
                TokenTree::Punct(_) | TokenTree::Literal(_) => {}
            }
            colons = 0;
        }

        if !path.is_empty() {
            self.name(path, line);
        }
    }
}

impl<'ast> Visit<'ast> for Module {
    fn visit_item(&mut self, item: &'ast Item) {
        if !is_test(attributes(item)) {
            visit::visit_item(self, item);
        }
    }

    fn visit_impl_item_fn(&mut self, function: &'ast syn::ImplItemFn) {
        if !is_test(&function.attrs) {
            visit::visit_impl_item_fn(self, function);
        }
    }

    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        self.import(&item.tree, &[], matches!(item.vis, Visibility::Inherited));
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        let line = path.segments.first().map_or(0, |first| first.ident.span().start().line);
        self.name(path.segments.iter().map(|segment| segment.ident.to_string()).collect(), line);
        visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, call: &'ast syn::Macro) {
        self.visit_path(&call.path);
        self.name_tokens(call.tokens.clone());
    }

    /// Skips visibilities: `pub(super)` names a module but does not depend on it.
    fn visit_visibility(&mut self, _: &'ast Visibility) {}

    fn visit_attribute(&mut self, _: &'ast Attribute) {}
}

/// Returns the name that `item` defines, if any.
fn defined_name(item: &Item) -> Option<String> {
    let ident = match item {
        Item::Const(item) => &item.ident,
        Item::Enum(item) => &item.ident,
        Item::Fn(item) => &item.sig.ident,
        Item::Macro(item) => item.ident.as_ref()?,
        Item::Static(item) => &item.ident,
        Item::Struct(item) => &item.ident,
        Item::Trait(item) => &item.ident,
        Item::Type(item) => &item.ident,
        _ => return None,
    };
    Some(ident.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts the uses between `files`, each written as `from -> to: path`.
    fn check(files: &[(&str, &str)], expected: &[&str]) {
        let parse = |(name, text): &(&str, &str)| {
            (format!("src/{name}.rs"), syn::parse_file(text).unwrap())
        };
        let sources = files.iter().map(parse).collect();
        let short = |file: &str| file["src/".len()..file.len() - ".rs".len()].to_owned();
        let found: Vec<String> = uses("src/lib.rs", &sources)
            .iter()
            .map(|found| format!("{} -> {}: {}", short(&found.from), short(&found.to), found.path))
            .collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn all_path_forms_count_as_uses() {
        let b = "use crate::c::C; use super::c; fn b() { c::f(); super::c::g(); }";
        let c = "pub struct C; pub fn f() {} pub fn g() { assert!(crate::b::b() == 1); }";
        check(
            &[("lib", "mod b; mod c; fn a() { b::b() }"), ("b", b), ("c", c)],
            &[
                "b -> c: c::f",
                "b -> c: crate::c::C",
                "b -> c: super::c::g",
                "c -> b: crate::b::b",
                "lib -> b: b::b",
            ],
        );
    }

    #[test]
    fn reexport_is_resolved_but_not_counted() {
        let root = "mod a; mod b; pub use a::*; pub use b::{B as Renamed, B};";
        let a = "pub struct A; use crate::Renamed;";
        let b = "pub struct B; impl B { fn b(a: crate::A, other: crate::Bytes) {} }";
        check(
            &[("lib", root), ("a", a), ("b", b)],
            &["a -> b: crate::Renamed", "b -> a: crate::A", "b -> lib: crate::Bytes"],
        );
    }

    #[test]
    fn declarations_visibility_tests_and_other_crates_are_ignored() {
        let root = "mod a; mod b; use std::fmt; fn f() {}";
        let a = "pub(super) struct A; pub(in crate::b) struct B; use super::fmt;
            #[cfg(test)] fn only() { super::f() } #[cfg(test)] mod tests { use super::super::f; }";
        check(&[("lib", root), ("a", a), ("b", "use bytes::Bytes;"), ("tests", "")], &[]);
    }

    #[test]
    fn nested_and_inline_modules_are_resolved() {
        let a = "mod inner { pub fn f() { super::b::B::new() } } pub mod b; fn g() { inner::f() }";
        check(
            &[("lib", "mod a;"), ("a", a), ("a/b", "pub struct B; use super::super::a::g;")],
            &["a -> a/b: super::b::B::new", "a/b -> a: super::super::a::g"],
        );
    }
}
