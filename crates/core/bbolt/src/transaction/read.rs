//! Rebuilds the [`PageIndex`] of a file from its pages.
//!
//! The file is untrusted. An update reuses a page only if it would write the same elements, so the
//! index needs no proof of where the file came from.

use bytes::Bytes;

use super::{KnownPage, PageIndex, UpdateValue};
use crate::Db;
use crate::format::{PAGE_BYTES, u64_at};
use crate::layout::pages_for;
use crate::page::{LeafElement, PageKind, TreePage};
use crate::tree::{Element, ElementPayload, content_bytes};
use crate::writer::put_page;

/// No tree is deeper, because every branch has two children.
const DEPTH_MAX: usize = 64;

/// Returns the form in which an update would pass the value of a bucket's key, or `None` to stop.
type Classifier<'a> = &'a mut dyn FnMut(&str, &[u8], Bytes) -> Option<UpdateValue>;

struct IndexReader<'a> {
    db: &'a Db,
    names: &'a [&'a str],
    classify: Classifier<'a>,
    index: PageIndex,
}

impl PageIndex {
    /// Reads every reachable page of `db`, whose buckets must be among `names`. The others are held
    /// since `now_ms`. The first transaction must replace all rows of all buckets.
    ///
    /// `classify` gets each pair in order. It may return [`UpdateValue::Immutable`] only for a
    /// value that it has verified.
    ///
    /// Returns `None` if `classify` does, or if a page is unreadable or not encoded as a
    /// [`Transaction`](super::Transaction) encodes it.
    #[must_use]
    pub fn read(
        db: &Db,
        names: &[&str],
        now_ms: u64,
        mut classify: impl FnMut(&str, &[u8], Bytes) -> Option<UpdateValue>,
    ) -> Option<Self> {
        if db.page_bytes() as usize != PAGE_BYTES {
            return None;
        }

        let index = Self::new(names).ok()?;
        let mut reader = IndexReader { db, names, classify: &mut classify, index };
        reader.visit(names.len(), db.root_page(), DEPTH_MAX)?;

        let mut index = reader.index;
        index.space.hold_free(db.file_bytes() / PAGE_BYTES as u64, now_ms);
        index.trees.iter().all(|levels| is_balanced(levels)).then_some(index)
    }
}

impl IndexReader<'_> {
    /// Adds page `number` of `tree` and all pages below it. Returns its distance from the leaves.
    fn visit(&mut self, tree: usize, number: u64, levels_left: usize) -> Option<usize> {
        // Corrupt page numbers can form a cycle, or lead to the same pages again and again.
        let levels_left = levels_left.checked_sub(1)?;
        let page = self.db.load(number).ok()?;
        let pages = number..number + pages_for(page.bytes().len());
        if page.count == 0 || !self.index.space.claim(pages.clone()) {
            return None;
        }
        let stored = canonical_elements(&page, number)?;

        let mut depth = 0;
        let mut elements = Vec::with_capacity(stored.len());
        for Element { key, payload } in stored {
            let payload = match payload {
                ElementPayload::Value(value) => {
                    let bucket = self.names.get(tree)?;
                    ElementPayload::Value((self.classify)(bucket, &key, value)?)
                }
                ElementPayload::Bucket(header) => {
                    self.visit_bucket(&key, &header, levels_left)?;
                    ElementPayload::Bucket(UpdateValue::Bytes(header))
                }
                ElementPayload::Child(child) => {
                    depth = self.visit(tree, child, levels_left)? + 1;
                    ElementPayload::Child(child)
                }
            };
            elements.push(Element { key: UpdateValue::Bytes(key), payload });
        }

        let levels = &mut self.index.trees[tree];
        levels.resize_with(levels.len().max(depth + 1), Vec::new);
        levels[depth].push(KnownPage::new(&elements, pages));
        Some(depth)
    }

    fn visit_bucket(&mut self, name: &[u8], header: &[u8], levels_left: usize) -> Option<()> {
        let tree = self.names.iter().position(|known| known.as_bytes() == name)?;
        let root = u64_at(header, 0)?;

        // An inline bucket has no page of its own.
        if root != 0 {
            self.visit(tree, root, levels_left)?;
        }
        Some(())
    }
}

/// Returns whether the `levels` of a tree are sorted, and each has the children of the one above.
fn is_balanced(levels: &[Vec<KnownPage>]) -> bool {
    let is_sorted = |level: &Vec<KnownPage>| level.is_sorted_by(|a, b| a.first_key < b.first_key);
    let has_children = |[below, above]: &[Vec<KnownPage>; 2]| {
        above.iter().map(|page| usize::from(page.elements)).sum::<usize>() == below.len()
    };

    let has_one_root = levels.last().is_some_and(|top| top.len() <= 1);
    has_one_root && levels.iter().all(is_sorted) && levels.array_windows().all(has_children)
}

/// Returns the elements of `page`, if encoding them as page `number` yields exactly its bytes.
fn canonical_elements(page: &TreePage, number: u64) -> Option<Vec<Element<Bytes>>> {
    let elements = (0..page.count).map(|index| element(page, index));
    let elements: Vec<Element<Bytes>> = elements.collect::<Option<_>>()?;

    // Corrupt elements can overlap, and their encoding would then be far larger than the page.
    let bytes = content_bytes(&elements);
    if bytes > page.bytes().len() {
        return None;
    }

    let mut encoded = Vec::new();
    put_page(&mut encoded, number, page.kind, &elements, bytes);
    (encoded == page.bytes()).then_some(elements)
}

fn element(page: &TreePage, index: usize) -> Option<Element<Bytes>> {
    if page.kind == PageKind::Branch {
        let (key, child) = page.branch(index).ok()?;
        return Some(Element { key, payload: ElementPayload::Child(child) });
    }

    let LeafElement { key, value, is_bucket, .. } = page.leaf(index).ok()?;
    let payload =
        if is_bucket { ElementPayload::Bucket(value) } else { ElementPayload::Value(value) };
    Some(Element { key, payload })
}
