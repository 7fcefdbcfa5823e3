//! Iteration over all index rows with a prefix, one bounded page at a time.

use vatra_store::{PAGE_ROWS_MAX, ReadError, SmallRows, Snapshot};

/// Returns the pages of the index rows whose keys start with `prefix`. It ends after an error.
pub(crate) fn index_pages(
    snapshot: &Snapshot,
    prefix: &[u8],
) -> impl Iterator<Item = Result<SmallRows, ReadError>> {
    let mut after = None::<Vec<u8>>;
    let mut has_more = true;

    std::iter::from_fn(move || {
        if !has_more {
            return None;
        }

        let page = snapshot.index_with_prefix(prefix, after.as_deref(), PAGE_ROWS_MAX);
        after = match &page {
            Ok(page) if page.has_more => page.last.clone(),
            _ => None,
        };
        has_more = after.is_some();
        Some(page)
    })
}
