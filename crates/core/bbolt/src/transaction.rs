//! Updates a file in place, at a cost in proportion to the change.
//!
//! A [`PageIndex`] knows each reachable page by its first key and a digest. A [`Transaction`] gets
//! the current rows of a run of leaves, and writes the leaves that differ, and the branches above
//! them, to free pages. The caller syncs those pages, and then replaces the meta pages.
//!
//! Invariants:
//! - No reachable page is overwritten, so the last meta pages always describe a whole database.
//! - A transaction that is dropped before its commit leaves the index as it was.
//! - The first meta is always the current one, so it changes atomically with the [`Stamp`].

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use bytes::Bytes;

use crate::format::PAGE_BYTES;
use crate::layout::{bucket_value, checked_names};
use crate::page::PageKind;
use crate::tree::{Element, ElementPayload, Extent};
use crate::writer::put_meta;
use crate::{Stamp, WriteError};

mod level;
mod output;
mod read;
mod space;

pub use level::bucket_bytes;
pub use output::PageFile;
use output::PageOutput;
pub use space::PageSpace;

/// The pages of a file. A reachable one takes about 70 bytes of memory.
#[derive(Debug)]
pub struct PageIndex {
    names: Vec<Bytes>,
    /// The tree of each bucket, and then that of the root bucket.
    trees: Vec<KnownTree>,
    space: PageSpace,
}

/// The levels of a tree, from the leaves up. Those above the root are empty.
type KnownTree = Vec<Vec<KnownPage>>;

#[derive(Clone, Debug, PartialEq, Eq)]
struct KnownPage {
    first_key: Box<[u8]>,
    number: u64,
    /// The number of pages, including the overflow.
    span: u32,
    elements: u16,
    digest: u64,
}

/// The value of a pair.
#[derive(Clone, Debug, Hash)]
pub enum UpdateValue {
    /// The value itself.
    Bytes(Bytes),
    /// The length of a value that is the same for its key in all versions of the file. It is read
    /// only if its page has changed.
    Immutable(usize),
}

/// Builds the next version of a file.
pub struct Transaction<'a, F> {
    index: &'a mut PageIndex,
    output: PageOutput<'a, F>,
    undo: Vec<Replacement>,
}

/// The pages that a transaction has replaced at one level of a tree.
struct Replacement {
    tree: usize,
    depth: usize,
    /// The positions of their successors.
    range: Range<usize>,
    old: Vec<KnownPage>,
}

impl PageIndex {
    /// Describes an unwritten file with the buckets `names`.
    ///
    /// # Errors
    /// Fails if the names are not strictly ascending, or if a name is empty or too long.
    pub fn new(names: &[&str]) -> Result<Self, WriteError> {
        let trees = vec![vec![Vec::new()]; names.len() + 1];
        Ok(Self { names: checked_names(names)?, trees, space: PageSpace::default() })
    }

    /// Returns which pages are in use.
    #[must_use]
    pub fn space(&self) -> &PageSpace {
        &self.space
    }

    /// Like [`Self::space`], to release pages.
    pub fn space_mut(&mut self) -> &mut PageSpace {
        &mut self.space
    }

    /// Starts to write the next version to `file`. Each page that it visits, and that reaches above
    /// the offset `ceiling`, moves down if it fits there.
    pub fn begin<'a, F>(&'a mut self, file: &'a mut F, ceiling: u64) -> Transaction<'a, F> {
        let output = PageOutput::new(file, ceiling / PAGE_BYTES as u64);
        Transaction { index: self, output, undo: Vec::new() }
    }

    fn tree_of(&self, bucket: &str) -> usize {
        self.names.iter().position(|name| name == bucket).expect("the file has this bucket")
    }

    /// Returns the root page of `tree`, or `None` if it is empty.
    fn root(&self, tree: usize) -> Option<u64> {
        let top = self.trees[tree].iter().find(|level| level.len() <= 1);
        top.expect("a tree has a top").first().map(|root| root.number)
    }
}

impl<F: PageFile> Transaction<'_, F> {
    /// Returns the number of leaves in `bucket`.
    #[must_use]
    pub fn leaves(&self, bucket: &str) -> usize {
        self.index.trees[self.index.tree_of(bucket)][0].len()
    }

    /// Returns the first key in a leaf of `bucket`.
    #[must_use]
    pub fn first_key(&self, bucket: &str, leaf: usize) -> Option<&[u8]> {
        let leaves = &self.index.trees[self.index.tree_of(bucket)][0];
        leaves.get(leaf).map(|leaf| &*leaf.first_key)
    }

    /// Makes the leaves of `bucket` from position `first` on hold `rows`, which must be ascending.
    /// Unless `first` is 0, they start at or after that leaf, or follow all leaves.
    ///
    /// Stops early after about `bytes_max` bytes of writing, and returns the leaf to continue at.
    ///
    /// # Errors
    /// Fails if the file does, or if a row is outside bbolt's limits.
    pub fn replace(
        &mut self,
        bucket: &str,
        first: usize,
        rows: &mut dyn Iterator<Item = (Bytes, UpdateValue)>,
        bytes_max: u64,
    ) -> Result<Option<usize>, F::Error> {
        let tree = self.index.tree_of(bucket);
        self.replace_leaves(tree, first, &mut leaf_elements(rows), bytes_max)
    }

    /// Updates the leaves of `bucket` around the `changed` keys. All other rows must be unchanged.
    ///
    /// `rows_from` returns the ascending rows from the first key of a leaf on, or all for an empty
    /// key.
    ///
    /// # Errors
    /// Fails as [`Self::replace`] does.
    pub fn update<R: Iterator<Item = (Bytes, UpdateValue)>>(
        &mut self,
        bucket: &str,
        changed: impl Iterator<Item = impl AsRef<[u8]>>,
        rows_from: impl Fn(&[u8]) -> R,
    ) -> Result<(), F::Error> {
        let tree = self.index.tree_of(bucket);
        let runs = runs_around(&self.index.trees[tree][0], changed);
        let Some((first, last)) = runs.first().zip(runs.last()) else { return Ok(()) };
        let untouched = self.leaves(bucket) - last.end;

        // In this order, the positions of the remaining runs stay valid.
        for run in runs.iter().rev() {
            let start = self.first_key(bucket, run.start).filter(|_| run.start > 0);
            let end = self.first_key(bucket, run.end).map(Bytes::copy_from_slice);
            let rows = rows_from(start.unwrap_or_default());
            let rows = rows.take_while(|(key, _)| end.as_ref().is_none_or(|end| key < end));

            let PageIndex { trees, space, .. } = &mut *self.index;
            let builder = level::LevelBuilder::new(PageKind::Leaf, &mut self.output, space);
            let old = &trees[tree][0][run.clone()];
            let (_, built) = builder.rebuild(old, &mut leaf_elements(rows), u64::MAX)?;
            self.splice(tree, 0, run.clone(), built);
        }
        self.update_all_branches(tree, first.start..self.leaves(bucket) - untouched)
    }

    /// Writes the root bucket, and commits with `stamp`. The empty buckets among `optional` are
    /// left out.
    ///
    /// # Errors
    /// Fails if the file does.
    pub fn commit(mut self, stamp: Stamp, optional: &[&str]) -> Result<(), F::Error> {
        let root_tree = self.index.names.len();
        let mut buckets = Vec::new();
        for (tree, name) in self.index.names.iter().enumerate() {
            let root = self.index.root(tree);
            if root.is_some() || !optional.iter().any(|optional| name == optional) {
                let payload = ElementPayload::Bucket(UpdateValue::Bytes(bucket_value(root)));
                buckets.push(Element { key: UpdateValue::Bytes(name.clone()), payload });
            }
        }
        self.replace_leaves(root_tree, 0, &mut buckets.into_iter(), u64::MAX)?;
        self.output.flush()?;

        // bbolt writes transaction `n` to page `n % 2`, so its first commit erases the stamp.
        let root = self.index.root(root_tree).expect("the file has a bucket");
        let pages = self.index.space.high_water_bytes() / PAGE_BYTES as u64;
        let mut head = Vec::new();
        put_meta(&mut head, 0, root, pages, 1);
        put_meta(&mut head, 1, root, pages, 0);
        let encoded = stamp.encode();
        head[Stamp::OFFSET as usize..][..encoded.len()].copy_from_slice(&encoded);
        self.output.file.commit(&head)?;

        self.index.space.commit(stamp.written_ms);
        self.undo.clear();
        Ok(())
    }

    fn replace_leaves(
        &mut self,
        tree: usize,
        first: usize,
        elements: &mut dyn Iterator<Item = Element<UpdateValue>>,
        bytes_max: u64,
    ) -> Result<Option<usize>, F::Error> {
        let PageIndex { trees, space, .. } = &mut *self.index;
        let leaves = &trees[tree][0];
        let builder = level::LevelBuilder::new(PageKind::Leaf, &mut self.output, space);
        let (count, built) = builder.rebuild(&leaves[first..], elements, bytes_max)?;

        let next = (first + count < leaves.len()).then_some(first + built.len());
        let changed = self.splice(tree, 0, first..first + count, built);
        self.update_all_branches(tree, changed)?;
        Ok(next)
    }

    /// Updates every level above the `changed` leaves.
    fn update_all_branches(
        &mut self,
        tree: usize,
        mut changed: Range<usize>,
    ) -> Result<(), F::Error> {
        for depth in 1.. {
            let Some(above) = self.update_branches(tree, depth, changed)? else { break };
            changed = above;
        }
        Ok(())
    }

    /// Updates the branches at `depth` above the `changed` pages. Returns the positions of the
    /// branches that it has visited, or `None` if the level below is the top.
    fn update_branches(
        &mut self,
        tree: usize,
        depth: usize,
        changed: Range<usize>,
    ) -> Result<Option<Range<usize>>, F::Error> {
        let PageIndex { trees, space, .. } = &mut *self.index;
        let levels = &mut trees[tree];
        if levels[depth - 1].len() <= 1 {
            self.remove_levels(tree, depth);
            return Ok(None);
        }
        if levels.len() == depth {
            levels.push(Vec::new());
        }

        let children = &levels[depth - 1];
        let branches = &levels[depth];
        let (covering, covered) = covering_branches(branches, children, changed);
        let mut elements = children[covered].iter().map(KnownPage::as_child);
        let builder = level::LevelBuilder::new(PageKind::Branch, &mut self.output, space);
        let (_, built) = builder.rebuild(&branches[covering.clone()], &mut elements, u64::MAX)?;
        Ok(Some(self.splice(tree, depth, covering, built)))
    }

    fn remove_levels(&mut self, tree: usize, from: usize) {
        for depth in from..self.index.trees[tree].len() {
            let level = &self.index.trees[tree][depth];
            level.iter().for_each(|page| self.index.space.retire(page.pages()));
            self.splice(tree, depth, 0..level.len(), Vec::new());
        }
    }

    /// Replaces the pages at the positions `old` of a level. Returns the positions of `new`.
    fn splice(
        &mut self,
        tree: usize,
        depth: usize,
        old: Range<usize>,
        new: Vec<KnownPage>,
    ) -> Range<usize> {
        let range = old.start..old.start + new.len();
        let old = self.index.trees[tree][depth].splice(old, new).collect();
        self.undo.push(Replacement { tree, depth, range: range.clone(), old });
        range
    }
}

impl<F> Drop for Transaction<'_, F> {
    fn drop(&mut self) {
        for Replacement { tree, depth, range, old } in self.undo.drain(..).rev() {
            self.index.trees[tree][depth].splice(range, old);
        }
        self.index.space.abort();
    }
}

impl<F> std::fmt::Debug for Transaction<'_, F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transaction").finish_non_exhaustive()
    }
}

/// Returns the positions of the `leaves` that `keys` belong to, as ascending runs that do not
/// touch. Each run includes one more leaf, with which a shrunken one can merge.
fn runs_around(
    leaves: &[KnownPage],
    keys: impl Iterator<Item = impl AsRef<[u8]>>,
) -> Vec<Range<usize>> {
    let rank = |key: &[u8]| leaves.partition_point(|leaf| *leaf.first_key <= *key);
    let mut positions = BTreeSet::new();
    positions.extend(keys.map(|key| rank(key.as_ref()).saturating_sub(1)));

    let mut runs: Vec<Range<usize>> = Vec::new();
    for position in positions {
        let end = leaves.len().min(position + 2);
        match runs.last_mut() {
            Some(last) if position <= last.end => last.end = end,
            Some(_) | None => runs.push(position..end),
        }
    }
    runs
}

/// Returns the positions of the `branches` above the `changed` children, and of all their children.
///
/// It includes the branches of the two unchanged neighbors. Each branch keeps a child that way, and
/// one more branch on each side can take in a child that is left alone.
fn covering_branches(
    branches: &[KnownPage],
    children: &[KnownPage],
    changed: Range<usize>,
) -> (Range<usize>, Range<usize>) {
    let rank =
        |child: &KnownPage| branches.partition_point(|branch| branch.first_key <= child.first_key);
    let start = children[..changed.start].last().map_or(0, |left| rank(left).saturating_sub(2));
    let end = children.get(changed.end).map_or(usize::MAX, |right| rank(right) + 1);
    let end = end.min(branches.len());

    let first_child =
        |branch: &KnownPage| children.partition_point(|child| child.first_key < branch.first_key);
    let child_start = if start == 0 { 0 } else { first_child(&branches[start]) };
    let child_end = branches.get(end).map_or(children.len(), first_child);
    (start..end, child_start..child_end)
}

impl KnownPage {
    /// Describes the page that holds `elements`, of which there must be one.
    fn new(elements: &[Element<UpdateValue>], pages: Range<u64>) -> Self {
        Self {
            first_key: key_of(&elements[0]).as_ref().into(),
            number: pages.start,
            span: u32::try_from(pages.end - pages.start).expect("the overflow count fits in u32"),
            elements: u16::try_from(elements.len()).expect("a page has fewer than 65536 elements"),
            digest: digest(elements),
        }
    }

    fn pages(&self) -> Range<u64> {
        self.number..self.number + u64::from(self.span)
    }

    fn as_child(&self) -> Element<UpdateValue> {
        let key = UpdateValue::Bytes(Bytes::copy_from_slice(&self.first_key));
        Element { key, payload: ElementPayload::Child(self.number) }
    }
}

impl UpdateValue {
    /// Returns the length of the value.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::Immutable(length) => *length,
        }
    }
}

impl Extent for UpdateValue {
    fn of(bytes: Bytes) -> Self {
        Self::Bytes(bytes)
    }

    fn extent(&self) -> usize {
        self.bytes()
    }
}

fn leaf_elements(
    rows: impl Iterator<Item = (Bytes, UpdateValue)>,
) -> impl Iterator<Item = Element<UpdateValue>> {
    rows.map(|(key, value)| Element {
        key: UpdateValue::Bytes(key),
        payload: ElementPayload::Value(value),
    })
}

fn key_of(element: &Element<UpdateValue>) -> &Bytes {
    let UpdateValue::Bytes(key) = &element.key else { unreachable!("a key has its bytes") };
    key
}

fn digest(elements: &[Element<UpdateValue>]) -> u64 {
    let mut hasher = DefaultHasher::new();
    elements.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests;
