//! The contents of one file in memory. A page takes no memory until something other than zeros is written to it. A
//! simulated file (`file`) has one image for its cached contents and one for its durable contents.

use std::ops::Range;

/// The unit in which a file takes space on the disk.
const PAGE_BYTES: usize = 4096;

/// The unit that a disk writes completely or not at all, unless a crash tears it.
pub const SECTOR_BYTES: u64 = 512;

/// A page of zeros. Comparing data with it is many times faster than looking at each byte.
static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

#[derive(Clone)]
enum ImagePage {
    /// Was never written. It reads as zeros, and takes no space on the disk.
    Hole,
    Zeros,
    Data(Box<[u8; PAGE_BYTES]>),
}

/// A file's contents.
#[derive(Clone, Default)]
pub struct FileImage {
    len_bytes: u64,
    pages: Vec<ImagePage>,
    /// The number of pages that are not holes.
    occupied_pages: u64,
}

impl FileImage {
    /// Length in bytes.
    pub fn len_bytes(&self) -> u64 {
        self.len_bytes
    }

    /// The space that the file takes on the disk.
    pub fn occupied_bytes(&self) -> u64 {
        self.occupied_pages * PAGE_BYTES as u64
    }

    /// From here on the file has only zeros.
    pub(crate) fn written_len_bytes(&self) -> u64 {
        let last = self.pages.iter().rposition(|page| matches!(page, ImagePage::Data(_)));
        last.map_or(0, |last| (last as u64 + 1) * PAGE_BYTES as u64).min(self.len_bytes)
    }

    /// The additional space that the file takes after a write of `len` bytes at `offset`.
    pub(crate) fn grows_by(&self, offset: u64, len: usize) -> u64 {
        let is_hole = |page: usize| matches!(self.pages.get(page), None | Some(ImagePage::Hole));
        pieces(offset, len).filter(|(page, ..)| is_hole(*page)).count() as u64 * PAGE_BYTES as u64
    }

    /// Copies bytes into `buffer`. Beyond the end of the file it reads zeros.
    pub fn read(&self, buffer: &mut [u8], offset: u64) {
        for (page, in_page, range) in pieces(offset, buffer.len()) {
            let target = &mut buffer[range.clone()];
            match self.pages.get(page) {
                Some(ImagePage::Data(bytes)) => target.copy_from_slice(&bytes[in_page..in_page + range.len()]),
                _ => target.fill(0),
            }
        }
    }

    /// Copies bytes into the file, and extends it if they reach beyond its end.
    pub fn write(&mut self, data: &[u8], offset: u64) {
        for (page, in_page, range) in pieces(offset, data.len()) {
            let source = &data[range];
            if self.pages.len() <= page {
                self.pages.resize(page + 1, ImagePage::Hole);
            }
            let slot = &mut self.pages[page];
            if let ImagePage::Hole = slot {
                self.occupied_pages += 1;
                *slot = ImagePage::Zeros;
            }
            if let ImagePage::Zeros = slot {
                if *source == ZEROS[..source.len()] {
                    continue;
                }
                *slot = ImagePage::Data(Box::new([0; PAGE_BYTES]));
            }
            if let ImagePage::Data(bytes) = slot {
                bytes[in_page..in_page + source.len()].copy_from_slice(source);
            }
        }
        self.len_bytes = self.len_bytes.max(offset + data.len() as u64);
    }

    /// Turns whole pages into holes.
    pub(crate) fn make_hole(&mut self, offset: u64, len: usize) {
        for (page, _, range) in pieces(offset, len) {
            assert_eq!(range.len(), PAGE_BYTES, "the product makes only holes of whole pages");
            if let Some(slot) = self.pages.get_mut(page)
                && !matches!(std::mem::replace(slot, ImagePage::Hole), ImagePage::Hole)
            {
                self.occupied_pages -= 1;
            }
        }
    }

    /// Cuts the file, or extends it with zeros.
    pub fn set_len(&mut self, len_bytes: u64) {
        if len_bytes < self.len_bytes {
            let (page, in_page) = position(len_bytes);
            let kept = if in_page == 0 { page } else { page + 1 };
            if kept < self.pages.len() {
                let cut = self.pages.drain(kept..);
                self.occupied_pages -= cut.filter(|page| !matches!(page, ImagePage::Hole)).count() as u64;
            }
            if let Some(ImagePage::Data(last)) = self.pages.get_mut(page) {
                last[in_page..].fill(0);
            }
        }
        self.len_bytes = len_bytes;
    }

    /// True if the file contains `text`, which must not be empty.
    pub fn contains(&self, text: &[u8]) -> bool {
        let mut content = vec![0; usize::try_from(self.len_bytes).expect("files fit into memory")];
        self.read(&mut content, 0);
        memchr::memmem::find(&content, text).is_some()
    }

    /// The contents of a sector. Beyond the end of the file it has zeros.
    pub fn sector(&self, sector: u64) -> [u8; SECTOR_BYTES as usize] {
        let mut bytes = [0; SECTOR_BYTES as usize];
        self.read(&mut bytes, sector * SECTOR_BYTES);
        bytes
    }
}

fn position(offset: u64) -> (usize, usize) {
    let offset = usize::try_from(offset).expect("offsets fit into memory");
    (offset / PAGE_BYTES, offset % PAGE_BYTES)
}

/// Splits `len` bytes at `offset` at page borders. Each piece has a page, a position in that page, and a range in the
/// caller's buffer.
fn pieces(offset: u64, len: usize) -> impl Iterator<Item = (usize, usize, Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        if done == len {
            return None;
        }
        let (page, in_page) = position(offset + done as u64);
        let take = (PAGE_BYTES - in_page).min(len - done);
        let range = done..done + take;
        done += take;
        Some((page, in_page, range))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_written_pages_take_space() {
        let mut image = FileImage::default();
        image.set_len(1 << 20);
        assert_eq!((image.occupied_bytes(), image.grows_by(5000, 5000)), (0, 8192));
        image.write(&[0; 5000], 5000);
        assert_eq!((image.occupied_bytes(), image.grows_by(0, 5000)), (8192, 4096));
        image.set_len(8192);
        assert_eq!(image.occupied_bytes(), 4096);
    }

    #[test]
    fn an_image_behaves_as_a_plain_vector() {
        let mut rng = crate::rng::Rng::new(3, "image");
        let (mut image, mut plain) = (FileImage::default(), Vec::new());
        for step in 0..2000_u32 {
            let offset = rng.below(20_000) as usize;
            if rng.percent(10) {
                image.set_len(offset as u64);
                plain.resize(offset, 0);
            } else {
                let data = vec![if rng.percent(30) { 0 } else { step as u8 }; rng.below(9000) as usize];
                if plain.len() < offset + data.len() {
                    plain.resize(offset + data.len(), 0);
                }
                plain[offset..offset + data.len()].copy_from_slice(&data);
                image.write(&data, offset as u64);
            }
            assert_eq!(image.len_bytes(), plain.len() as u64);
            let mut read = vec![1; plain.len()];
            image.read(&mut read, 0);
            assert!(read == plain, "step {step}");
        }
    }
}
