//! A simulated file: pages with a volatile and a durable image.

use std::rc::Rc;

/// Size of a page.
pub(super) const PAGE_LEN: usize = 4096;
/// Size of a sector, the smallest unit that a device writes atomically.
pub(super) const SECTOR_LEN: usize = 512;

type Image = Rc<[u8; PAGE_LEN]>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Clean,
    /// The next sync writes it.
    Dirty,
    /// A running sync writes it.
    Writing,
    /// A sync of it failed: no later sync writes it.
    Lost,
}

#[derive(Clone)]
struct Page {
    volatile: Image,
    durable: Image,
    state: State,
}

/// See the module documentation.
#[derive(Clone, Default)]
pub(super) struct File {
    pages: Vec<Page>,
    len: u64,
}

impl File {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Returns up to `len` bytes from `offset`, as a read that bypasses the page cache sees them:
    /// dirty pages are written first, lost ones are not.
    pub(super) fn read(&self, offset: u64, len: u64) -> Vec<u8> {
        let end = self.len.min(offset.saturating_add(len)) as usize;
        let start = (offset as usize).min(end);
        let byte = |at: usize| {
            let page = &self.pages[at / PAGE_LEN];
            let image = if page.state == State::Lost { &page.durable } else { &page.volatile };
            (image, at % PAGE_LEN)
        };
        let mut out = Vec::with_capacity(end - start);
        while start + out.len() < end {
            let (image, from) = byte(start + out.len());
            let piece = (PAGE_LEN - from).min(end - start - out.len());
            out.extend_from_slice(&image[from..from + piece]);
        }
        out
    }

    pub(super) fn append(&mut self, bytes: &[u8]) {
        let offset = self.len;
        self.len += bytes.len() as u64;
        // Pages of zeroes share one image, so a segment needs no memory until it is written.
        let blank: Image = Rc::new([0; PAGE_LEN]);
        let pages_len = (self.len as usize).div_ceil(PAGE_LEN);
        let fresh = Page { volatile: blank.clone(), durable: blank, state: State::Dirty };
        self.pages.resize(pages_len, fresh);
        if bytes.iter().any(|byte| *byte != 0) {
            self.store(offset, bytes, PAGE_LEN);
        }
    }

    /// Stores bytes. Panics if they do not fit, or if a running sync writes one of their pages, which
    /// have `page_len`.
    pub(super) fn store(&mut self, offset: u64, bytes: &[u8], page_len: usize) {
        let end = offset + bytes.len() as u64;
        assert!(end <= self.len, "a store behind the end: {end} of {}", self.len);
        let first = offset as usize / page_len * page_len / PAGE_LEN;
        let next = (end as usize).next_multiple_of(page_len) / PAGE_LEN;
        let is_free = self.pages.iter().take(next).skip(first).all(|it| it.state != State::Writing);
        assert!(is_free, "a store into a page whose sync is in flight");
        let mut rest = bytes;
        let mut at = offset as usize;
        while !rest.is_empty() {
            let page = &mut self.pages[at / PAGE_LEN];
            let (piece, later) = rest.split_at(rest.len().min(PAGE_LEN - at % PAGE_LEN));
            let image = Rc::make_mut(&mut page.volatile);
            image[at % PAGE_LEN..][..piece.len()].copy_from_slice(piece);
            page.state = State::Dirty;
            at += piece.len();
            rest = later;
        }
    }

    /// Returns the pages that the new sync writes. It does not wait for those of earlier syncs.
    pub(super) fn begin_sync(&mut self) -> Vec<usize> {
        let dirty = (0..self.pages.len()).filter(|page| self.pages[*page].state == State::Dirty);
        let covered: Vec<usize> = dirty.collect();
        for page in &covered {
            self.pages[*page].state = State::Writing;
        }
        covered
    }

    /// Completes a sync. Returns the number of bytes written, in pages of `page_len`.
    pub(super) fn end_sync(&mut self, covered: &[usize], success: bool, page_len: usize) -> u64 {
        for page in covered {
            let page = &mut self.pages[*page];
            if success {
                page.durable = page.volatile.clone();
                page.state = State::Clean;
            } else {
                page.state = State::Lost;
            }
        }
        let pages = covered.chunk_by(|a, b| a * PAGE_LEN / page_len == b * PAGE_LEN / page_len);
        if success { (pages.count() * page_len) as u64 } else { 0 }
    }

    pub(super) fn rot(&mut self, offset: u64, mask: u8) {
        let page = &mut self.pages[offset as usize / PAGE_LEN];
        for image in [&mut page.volatile, &mut page.durable] {
            Rc::make_mut(image)[offset as usize % PAGE_LEN] ^= mask;
        }
    }

    /// Returns offset and length of every part that is not durable.
    pub(super) fn unsynced(&self, piece_len: usize) -> Vec<(u64, usize)> {
        let starts = (0..self.pages.len() * PAGE_LEN).step_by(piece_len);
        let differs = |start: &usize| {
            let page = &self.pages[start / PAGE_LEN];
            let piece = start % PAGE_LEN..start % PAGE_LEN + piece_len;
            page.state != State::Clean && page.volatile[piece.clone()] != page.durable[piece]
        };
        starts.filter(differs).map(|start| (start as u64, piece_len)).collect()
    }

    /// Makes one part durable, as a device may do at any time.
    pub(super) fn write_out(&mut self, (start, len): (u64, usize)) {
        let page = &mut self.pages[start as usize / PAGE_LEN];
        let piece = start as usize % PAGE_LEN..start as usize % PAGE_LEN + len;
        let volatile = page.volatile.clone();
        Rc::make_mut(&mut page.durable)[piece.clone()].copy_from_slice(&volatile[piece]);
    }

    /// Resets the file to what a power failure leaves.
    pub(super) fn forget_volatile(&mut self) {
        for page in &mut self.pages {
            page.volatile = page.durable.clone();
            page.state = State::Clean;
        }
    }

    /// Resets the file to what the death of the process leaves.
    pub(super) fn abandon_sync(&mut self) {
        for page in self.pages.iter_mut().filter(|page| page.state == State::Writing) {
            page.state = State::Dirty;
        }
    }
}
