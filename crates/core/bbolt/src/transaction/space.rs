//! Allocates the pages of a file.
//!
//! A page is *used* while it is reachable, then *held*, and then *free*. Another process may be
//! copying the version that a held page belongs to, so only free pages are overwritten or cut off.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use crate::format::{META_PAGES, PAGE_BYTES};

const PAGE: u64 = PAGE_BYTES as u64;

/// The state of each page of a file.
#[derive(Debug)]
pub struct PageSpace {
    used: PageSet,
    used_pages: u64,
    /// Oldest first.
    held: VecDeque<HeldPages>,
    held_pages: u64,
    /// Its last run is endless.
    free: PageSet,
    /// For each length, a page below which no free run is that long.
    search_from: BTreeMap<u64, u64>,
    /// The number of pages that all commits have written.
    written_pages: u64,
    /// The runs that the open transaction has allocated, and retired.
    allocated: Vec<Range<u64>>,
    retired: Vec<Range<u64>>,
}

/// The pages that one commit has made unreachable.
#[derive(Debug)]
struct HeldPages {
    runs: Vec<Range<u64>>,
    since_ms: u64,
    since_written_pages: u64,
}

/// Maps the first page of each run to its end. Runs do not touch.
#[derive(Debug, Default)]
struct PageSet(BTreeMap<u64, u64>);

impl Default for PageSpace {
    fn default() -> Self {
        Self {
            used: PageSet([(0, META_PAGES)].into()),
            used_pages: META_PAGES,
            held: VecDeque::new(),
            held_pages: 0,
            free: PageSet([(META_PAGES, u64::MAX)].into()),
            search_from: BTreeMap::new(),
            written_pages: 0,
            allocated: Vec::new(),
            retired: Vec::new(),
        }
    }
}

impl PageSpace {
    /// Returns the size of the reachable pages.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.used_pages * PAGE
    }

    /// Returns the end of the last reachable page, which is the size that etcd reports.
    #[must_use]
    pub fn high_water_bytes(&self) -> u64 {
        self.used.last().end * PAGE
    }

    /// Returns the size to which the file may be truncated.
    #[must_use]
    pub fn needed_bytes(&self) -> u64 {
        self.free.last().start * PAGE
    }

    /// Returns the most that moving pages down can lower the high-water mark by.
    #[must_use]
    pub fn gap_bytes(&self) -> u64 {
        let free_bytes = self.needed_bytes() - (self.used_pages + self.held_pages) * PAGE;
        free_bytes.min(self.high_water_bytes() - self.used_bytes())
    }

    /// Returns the byte ranges of the free pages below [`Self::needed_bytes`].
    pub fn gaps(&self) -> impl Iterator<Item = Range<u64>> + '_ {
        let runs = self.free.0.iter().take(self.free.0.len() - 1);
        runs.map(|(start, end)| start * PAGE..end * PAGE)
    }

    /// Frees held pages, oldest first, and returns their size. `is_due` gets the time of the commit
    /// that they are held since, and the bytes that later commits have written.
    pub fn release(&mut self, is_due: impl Fn(u64, u64) -> bool) -> u64 {
        let written_pages = self.written_pages;
        let is_due = |held: &mut HeldPages| {
            is_due(held.since_ms, (written_pages - held.since_written_pages) * PAGE)
        };

        let mut released = 0;
        while let Some(HeldPages { runs, .. }) = self.held.pop_front_if(is_due) {
            released += count(&runs);
            self.free_all(runs);
        }
        self.held_pages -= released;
        released * PAGE
    }

    /// Returns the first page of the lowest free run of `length` pages.
    pub(super) fn lowest_fit(&mut self, length: u64) -> u64 {
        let from = self.search_from.entry(length).or_default();
        let fitting = self.free.0.range(*from..).find(|(start, end)| *end - *start >= length);
        *from = *fitting.expect("the last run is endless").0;
        *from
    }

    pub(super) fn allocate(&mut self, length: u64) -> Range<u64> {
        let start = self.lowest_fit(length);
        let pages = start..start + length;
        assert!(self.claim(pages.clone()), "the pages are free");

        match self.allocated.last_mut() {
            Some(last) if last.end == start => last.end = pages.end,
            Some(_) | None => self.allocated.push(pages.clone()),
        }
        pages
    }

    /// Marks `pages` as used. Returns false unless they are free.
    pub(super) fn claim(&mut self, pages: Range<u64>) -> bool {
        let is_free = self.free.remove(&pages);
        if is_free {
            self.used_pages += pages.end - pages.start;
            self.used.insert(pages);
        }
        is_free
    }

    /// Marks `pages` as unreachable in the open transaction.
    pub(super) fn retire(&mut self, pages: Range<u64>) {
        assert!(self.used.remove(&pages), "a page is retired once");
        self.used_pages -= pages.end - pages.start;
        self.retired.push(pages);
    }

    /// Holds the free pages of a file that has `pages` pages, since `now_ms`.
    pub(super) fn hold_free(&mut self, pages: u64, now_ms: u64) {
        let below = self.free.0.range(..pages).map(|(start, end)| *start..pages.min(*end));
        self.retired = below.collect();
        for run in &self.retired {
            assert!(self.free.remove(run), "the pages are free");
        }
        self.commit(now_ms);
    }

    pub(super) fn commit(&mut self, now_ms: u64) {
        self.written_pages += count(&std::mem::take(&mut self.allocated));

        let runs = std::mem::take(&mut self.retired);
        self.held_pages += count(&runs);
        let since_written_pages = self.written_pages;
        self.held.push_back(HeldPages { runs, since_ms: now_ms, since_written_pages });
    }

    /// Undoes the open transaction, if there is one.
    pub(super) fn abort(&mut self) {
        self.used_pages += count(&self.retired);
        self.retired.drain(..).for_each(|run| self.used.insert(run));

        let allocated = std::mem::take(&mut self.allocated);
        self.used_pages -= count(&allocated);
        for run in &allocated {
            assert!(self.used.remove(run), "the pages were allocated");
        }
        self.free_all(allocated);
    }

    fn free_all(&mut self, runs: Vec<Range<u64>>) {
        for run in runs {
            self.free.insert(run);
            self.search_from.clear();
        }
    }
}

impl PageSet {
    /// Adds `pages`, none of which may be in the set.
    fn insert(&mut self, pages: Range<u64>) {
        let end = self.0.remove(&pages.end).unwrap_or(pages.end);
        match self.0.range_mut(..pages.start).next_back() {
            Some((_, previous_end)) if *previous_end == pages.start => *previous_end = end,
            Some(_) | None => drop(self.0.insert(pages.start, end)),
        }
    }

    /// Removes `pages`. Returns false, and changes nothing, unless all of them are in the set.
    fn remove(&mut self, pages: &Range<u64>) -> bool {
        let run = self.0.range(..=pages.start).next_back();
        let Some((&start, &end)) = run.filter(|(_, end)| pages.end <= **end) else { return false };

        if start < pages.start {
            self.0.insert(start, pages.start);
        } else {
            self.0.remove(&start);
        }
        if pages.end < end {
            self.0.insert(pages.end, end);
        }
        true
    }

    fn last(&self) -> Range<u64> {
        let (start, end) = self.0.last_key_value().expect("the set is never empty");
        *start..*end
    }
}

fn count(runs: &[Range<u64>]) -> u64 {
    runs.iter().map(|run| run.end - run.start).sum()
}
