//! Detects a list whose links form a cycle, without remembering all its pages.

use http::Uri;

/// The current page of a list, and an earlier one to compare with.
///
/// The earlier page is updated after 1, 2, 4, … pages. So any cycle is detected before the client has followed it four
/// times (Brent's algorithm), and a page that links to itself is detected immediately.
#[derive(Clone, Debug, Default)]
pub(super) struct Trail {
    current: Option<Uri>,
    earlier: Option<Uri>,
    steps: u32,
    steps_max: u32,
}

impl Trail {
    /// Returns the trail at the next page; `None` if the links form a cycle.
    pub(super) fn advance(&self, next: &Uri) -> Option<Self> {
        if [&self.current, &self.earlier]
            .into_iter()
            .flatten()
            .any(|seen| seen == next)
        {
            return None;
        }
        let current = Some(next.clone());
        Some(if self.steps == self.steps_max {
            Self {
                earlier: current.clone(),
                current,
                steps: 0,
                steps_max: self.steps_max.saturating_mul(2).max(1),
            }
        } else {
            Self {
                current,
                earlier: self.earlier.clone(),
                steps: self.steps + 1,
                steps_max: self.steps_max,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of links followed if the last page of `n_pages` links to page `back`.
    fn count_followed(n_pages: usize, back: usize) -> usize {
        let pages: Vec<Uri> = (0..n_pages)
            .map(|page| format!("http://r/{page}").parse().unwrap())
            .collect();
        let (mut trail, mut page, mut n_followed) = (Trail::default(), 0, 0);
        while let Some(next) = trail.advance(&pages[page]) {
            (trail, n_followed) = (next, n_followed + 1);
            page = if page + 1 == n_pages { back } else { page + 1 };
        }
        n_followed
    }

    #[test]
    fn a_page_that_links_to_itself_ends_the_list() {
        for n_pages in 1..50 {
            assert_eq!(count_followed(n_pages, n_pages - 1), n_pages);
        }
    }

    #[test]
    fn every_cycle_ends() {
        for n_pages in 1..50 {
            for back in 0..n_pages {
                let n_followed = count_followed(n_pages, back);
                assert!(
                    (n_pages..=4 * n_pages).contains(&n_followed),
                    "{n_pages} {back}: {n_followed}"
                );
            }
        }
    }
}
