//! What the page cache has of a file, without a read.
//!
//! A read that only takes what is there (`RWF_NOWAIT`) makes the operating system read ahead what
//! is not, page by page and into fresh memory: a third of the speed at which the disk gives the
//! same bytes to a direct read. `cachestat` (Linux 6.5) only counts.

use std::fs::File;

use rustix::param::page_size;

use crate::driver::os::platform;

/// Whether all of `len` bytes from `offset` are in the page cache; `None` where the operating
/// system does not tell.
pub(super) fn has_all(file: &File, offset: u64, len: u64) -> Option<bool> {
    let page = page_size() as u64;
    let end = offset.checked_add(len)?.checked_next_multiple_of(page)?;
    let first = offset / page * page;
    let cached = platform::cached_pages(file, first, end - first)?;
    Some(cached >= (end - first) / page)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn bytes_that_were_just_written_are_there() {
        let mut file = tempfile::tempfile().expect("a file");
        file.write_all(&[7; 3 * 4096 + 5]).expect("written");
        // The test passes where the operating system does not report this.
        if let Some(all) = has_all(&file, 0, 3 * 4096 + 5) {
            assert!(all);
            assert_eq!(has_all(&file, 4096, 100), Some(true));
            assert_eq!(has_all(&file, 0, 0), Some(true));
            assert_eq!(has_all(&file, 0, 64 << 20), Some(false), "beyond its end");
            assert_eq!(has_all(&file, u64::MAX - 1, 64), None, "beyond all numbers");
        }
    }
}
