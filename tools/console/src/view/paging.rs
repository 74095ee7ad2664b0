//! Splits a long table into pages.

use maud::{Html, html};
use quire_command::output::thousands;

const ROWS_PER_PAGE: usize = 100;

/// One page of a table.
#[derive(Debug, Clone, Copy)]
pub struct Paging {
    /// Counts from 1.
    page: usize,
    rows: usize,
}

impl Paging {
    /// A page beyond the end is the last page.
    pub fn new(page: Option<usize>, rows: usize) -> Paging {
        Paging { page: page.unwrap_or(1).clamp(1, rows.div_ceil(ROWS_PER_PAGE).max(1)), rows }
    }

    /// The indexes of the rows on this page.
    pub fn range(self) -> std::ops::Range<usize> {
        (self.page - 1) * ROWS_PER_PAGE..self.rows.min(self.page * ROWS_PER_PAGE)
    }

    /// Renders the links to the neighbouring pages, unless all rows fit on one.
    pub fn links(self, address_of_page: impl Fn(usize) -> String) -> Html {
        let (range, number) = (self.range(), |it: usize| thousands(it as u64));
        html! {
            @if self.rows > ROWS_PER_PAGE {
                .pager {
                    span { (number(range.start + 1)) "–" (number(range.end)) " of " (number(self.rows)) }
                    @if self.page > 1 { a.button href=(address_of_page(self.page - 1)) rel="prev" { "Previous" } }
                    @if range.end < self.rows { a.button href=(address_of_page(self.page + 1)) rel="next" { "Next" } }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_page_number_gives_existing_rows() {
        for (page, rows, expected) in [
            (None, 0, 0..0),
            (Some(0), 250, 0..100),
            (Some(2), 200, 100..200),
            (Some(usize::MAX), 250, 200..250),
        ] {
            assert_eq!(Paging::new(page, rows).range(), expected);
        }
    }
}
