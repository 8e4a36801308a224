//! Reports function parameters of tuple type, because a call such as `f((1, 2))` names no field.
//!
//! Trait implementations and tests are exempt.

use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{FnArg, Item, Type};

use super::finding::Finding;
use super::modules::{attributes, is_test};

/// Reports the parameters in `file` that are tuples or references to tuples.
pub(super) fn check(path: &str, file: &syn::File) -> Vec<Finding> {
    let mut signatures = Signatures { path, findings: Vec::new() };
    signatures.visit_file(file);
    signatures.findings
}

struct Signatures<'a> {
    path: &'a str,
    findings: Vec<Finding>,
}

impl<'ast> Visit<'ast> for Signatures<'_> {
    fn visit_item(&mut self, item: &'ast Item) {
        let is_trait_impl = matches!(item, Item::Impl(block) if block.trait_.is_some());
        if !is_test(attributes(item)) && !is_trait_impl {
            visit::visit_item(self, item);
        }
    }

    fn visit_signature(&mut self, signature: &'ast syn::Signature) {
        for input in &signature.inputs {
            let FnArg::Typed(input) = input else { continue };
            if is_tuple(&input.ty) {
                let message = format!("`{}` takes a tuple: use named fields", signature.ident);
                let line = input.span().start().line;
                self.findings.push(Finding::new(self.path, line, message));
            }
        }
    }
}

fn is_tuple(parameter: &Type) -> bool {
    match parameter {
        Type::Tuple(tuple) => !tuple.elems.is_empty(),
        Type::Reference(reference) => is_tuple(&reference.elem),
        Type::Paren(inner) => is_tuple(&inner.elem),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts the line numbers of the findings in `text`.
    fn check_lines(text: &str, expected: &[usize]) {
        let findings = check("a.rs", &syn::parse_file(text).unwrap());
        let lines: Vec<usize> = findings.iter().map(|finding| finding.line).collect();
        assert_eq!(lines, expected, "{text}");
    }

    #[test]
    fn tuples_are_reported_in_functions_methods_and_traits() {
        check_lines("fn f(\n    a: u8,\n    (b, c): (u8, u8),\n) {}", &[3]);
        check_lines("struct A;\nimpl A {\n    fn f(&self, a: &(u8, u8)) {}\n}", &[3]);
        check_lines("trait A {\n    fn f(a: (u8,));\n}", &[2]);
    }

    #[test]
    fn non_tuples_tests_and_trait_impls_pass() {
        check_lines("fn f(a: u8, b: &[(u8, u8)], c: (), d: impl Fn((u8, u8))) -> (u8, u8) {}", &[]);
        check_lines("#[cfg(test)]\nmod tests { fn f(a: (u8, u8)) {} }", &[]);
        check_lines("impl Service<(u8, u8)> for A { fn call(&self, a: (u8, u8)) {} }", &[]);
    }
}
