//! A copy-on-write list that is split into pages.
//!
//! Every published view shares the list of chunks, and a 32 GB store has 33,000 of them. A change
//! copies one page and the list of pages, instead of every chunk.
//!
//! Invariant: no page is empty.

use std::ops::Index;
use std::sync::Arc;

use quoin_vfs::Threshold;

const PAGE_ITEMS: Threshold =
    Threshold::new("store: chunks per page", if cfg!(test) { 4 } else { 256 }, 4);

/// A list that is cheap to clone, and cheap to change after that.
#[derive(Clone, Debug)]
pub(super) struct PagedList<T> {
    pages: Arc<Vec<ListPage<T>>>,
    len: usize,
}

#[derive(Clone, Debug)]
struct ListPage<T> {
    /// The position of the page's first item in the list.
    start: usize,
    items: Arc<Vec<T>>,
}

impl<T> Default for PagedList<T> {
    fn default() -> Self {
        Self { pages: Arc::default(), len: 0 }
    }
}

impl<T> PagedList<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, at: usize) -> Option<&T> {
        if at < self.len { Some(&self[at]) } else { None }
    }

    pub(super) fn last(&self) -> Option<&T> {
        self.pages.last()?.items.last()
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.pages.iter().flat_map(|page| page.items.iter())
    }

    /// As [`slice::partition_point`].
    pub(super) fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        // The first page needs no test, which spares a small list the search.
        let Some((_, later)) = self.pages.split_first() else { return 0 };
        let page = &self.pages[later.partition_point(|page| is_before(&page.items[0]))];
        page.start + page.items.partition_point(is_before)
    }

    /// Returns the page of the item `at`, and the item's position in that page.
    fn locate(&self, at: usize) -> (usize, usize) {
        let page = self.pages[1..].partition_point(|page| page.start <= at);
        (page, at - self.pages[page].start)
    }
}

impl<T: Clone> PagedList<T> {
    /// Returns the item `at`, after copying its page if that is shared.
    pub(super) fn make_mut(&mut self, at: usize) -> &mut T {
        let (page, slot) = self.locate(at);
        &mut Arc::make_mut(&mut Arc::make_mut(&mut self.pages)[page].items)[slot]
    }

    pub(super) fn push(&mut self, item: T) {
        let pages = Arc::make_mut(&mut self.pages);
        match pages.last_mut().filter(|page| !PAGE_ITEMS.is_reached(page.items.len())) {
            Some(page) => Arc::make_mut(&mut page.items).push(item),
            None => pages.push(ListPage { start: self.len, items: Arc::new(vec![item]) }),
        }
        self.len += 1;
    }

    pub(super) fn remove(&mut self, at: usize) {
        let (page, slot) = self.locate(at);
        let pages = Arc::make_mut(&mut self.pages);
        Arc::make_mut(&mut pages[page].items).remove(slot);
        for later in &mut pages[page + 1..] {
            later.start -= 1;
        }
        self.len -= 1;

        // Merge short pages, or the list of pages would grow as long as the list of items.
        let remaining = pages[page].items.len();
        if page > 0 && pages[page - 1].items.len() + remaining <= PAGE_ITEMS.value() / 2 {
            let merged = Arc::unwrap_or_clone(pages.remove(page).items);
            Arc::make_mut(&mut pages[page - 1].items).extend(merged);
        } else if remaining == 0 {
            pages.remove(page);
        }
        debug_assert!(pages.iter().all(|page| !page.items.is_empty()), "no page is empty");
    }
}

impl<T> Index<usize> for PagedList<T> {
    type Output = T;

    fn index(&self, at: usize) -> &T {
        let (page, slot) = self.locate(at);
        &self.pages[page].items[slot]
    }
}

impl<T: Clone> FromIterator<T> for PagedList<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut list = Self::default();
        for item in items {
            list.push(item);
        }
        list
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(list: &PagedList<u32>, model: &[u32]) {
        assert!(list.iter().eq(model) && list.len() == model.len() && list.last() == model.last());
        assert!((0..=model.len()).all(|at| list.get(at) == model.get(at)));
        for bound in model.iter().flat_map(|item| [*item, item + 1]) {
            let is_before = |item: &u32| *item < bound;
            assert_eq!(list.partition_point(is_before), model.partition_point(is_before));
        }
    }

    #[test]
    fn list_behaves_like_a_vector_and_clones_keep_their_items() {
        let mut random = fastrand::Rng::with_seed(1);
        let (mut list, mut model) = (PagedList::default(), Vec::new());
        for step in 0..2000 {
            let earlier = (list.clone(), model.clone());
            let removal_percent = if step % 400 < 200 { 20 } else { 65 };
            let at = (!model.is_empty()).then(|| random.usize(..model.len()));
            match (at, random.u32(..100)) {
                (Some(at), draw) if draw < removal_percent => {
                    list.remove(at);
                    model.remove(at);
                }
                (Some(at), 90..) => {
                    *list.make_mut(at) ^= 1;
                    model[at] ^= 1;
                }
                _ => {
                    list.push(2 * step);
                    model.push(2 * step);
                }
            }
            check(&list, &model);
            check(&earlier.0, &earlier.1);
        }
    }

    #[test]
    fn change_copies_only_its_page() {
        let mut list: PagedList<u32> = (0..100).collect();
        let earlier = list.clone();
        *list.make_mut(50) = 0;
        let pairs = list.pages.iter().zip(earlier.pages.iter());
        assert_eq!(pairs.filter(|(new, old)| !Arc::ptr_eq(&new.items, &old.items)).count(), 1);
    }
}
