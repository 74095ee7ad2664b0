//! A live list that can be filtered, sorted and paged. The lists of topics and groups use it.

use std::cmp::Ordering;

use axum::response::Response;
use futures_util::StreamExt;
use maud::{Html, html};
use quire_command::failure::Failure;
use quire_command::output::thousands;
use serde::{Deserialize, Serialize};

use crate::address::with_query;
use crate::context::Context;
use crate::live::{self, Update};
use crate::monitor::{self, Reading, Traffic};
use crate::view::{self, Page, PageError, Paging, Section};

/// The state of a list, which is in its address.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ListParams {
    filter: Option<String>,
    /// A column's key. With a leading hyphen, the order is descending.
    sort: Option<String>,
    page: Option<usize>,
}

pub struct Column<R> {
    pub key: &'static str,
    pub title: &'static str,
    /// As for [`view::table`].
    pub class: &'static str,
    pub compare: fn(&R, &R) -> Ordering,
    pub cell: fn(&R) -> Html,
}

pub struct List<R: 'static> {
    pub section: Section,
    pub title: &'static str,
    pub path: &'static str,
    pub stream: &'static str,
    /// The first column holds the name. It is sorted ascending at first, and all others descending.
    pub columns: &'static [Column<R>],
    pub rows: fn(&Traffic) -> &[R],
    /// Whether a row matches the filter, which is in lower case.
    pub matches: fn(&R, &str) -> bool,
    /// Whether a row follows all others in any order.
    pub is_last: fn(&R) -> bool,
    /// Notices above the table.
    pub notices: fn(&Traffic) -> Html,
    /// Explains the figures, below the table.
    pub footnote: &'static str,
    /// The text for a list without rows.
    pub empty: &'static str,
}

impl<R> List<R> {
    pub async fn page(
        &self,
        context: &Context,
        params: &ListParams,
        actions: Html,
    ) -> Result<Page, PageError> {
        self.parse_order(params)?;
        let reading = context.monitor.traffic.read().await;
        let body = html! {
            (view::heading(self.title, actions))
            form.toolbar.list-filter method="get" action=(self.path) role="search" {
                input type="search" name="filter" value=[params.filter.as_ref()] placeholder="Filter by name"
                    aria-label="Filter" data-key="/";
                @if let Some(sort) = &params.sort { input type="hidden" name="sort" value=(sort); }
                button { "Filter" }
            }
            section.panel { .health.list data-region="list" { (self.render(&reading, params)) } }
        };
        Ok(Page::new(self.section, self.title, body).with_stream(with_query(self.stream, params)))
    }

    pub fn events(&'static self, context: &std::sync::Arc<Context>, params: ListParams) -> Response {
        let render = move |reading| vec![Update::new("list", self.render(&reading, &params))];
        live::respond(context, monitor::changes(context.monitor.traffic.watch().map(render)))
    }

    /// Returns the column that sorts, and whether the order is descending.
    fn parse_order(&self, params: &ListParams) -> Result<(&Column<R>, bool), Failure> {
        let sort = params.sort.as_deref().unwrap_or(self.columns[0].key);
        let key = sort.strip_prefix('-').unwrap_or(sort);
        let column = self.columns.iter().find(|column| column.key == key).ok_or_else(|| {
            let keys: Vec<_> = self.columns.iter().map(|column| column.key).collect();
            Failure::usage(format!("sort={sort}: the list has no such column"))
                .hint(format!("sort by one of: {}", keys.join(", ")))
        })?;
        Ok((column, key != sort))
    }

    fn render(&self, reading: &Reading<Traffic>, params: &ListParams) -> Html {
        match (reading, self.parse_order(params)) {
            (Reading::Pending, _) => view::empty_state("Waiting for the cluster…"),
            (Reading::Failed(failure), _) => html! { .padded { (view::failure(failure)) } },
            (_, Err(failure)) => html! { .padded { (view::failure(&failure)) } },
            (Reading::Current(traffic), Ok(order)) => {
                html! { ((self.notices)(traffic)) (self.render_table((self.rows)(traffic), params, order)) }
            }
        }
    }

    fn render_table(
        &self,
        all: &[R],
        params: &ListParams,
        (sorted_by, is_descending): (&Column<R>, bool),
    ) -> Html {
        let filter = params.filter.as_deref().unwrap_or_default().trim().to_lowercase();
        let mut rows: Vec<_> = all.iter().filter(|row| (self.matches)(row, &filter)).collect();
        if rows.is_empty() {
            return view::empty_state(if all.is_empty() {
                self.empty
            } else {
                "No name matches the filter."
            });
        }
        rows.sort_by(|a, b| {
            let order = if is_descending { (sorted_by.compare)(b, a) } else { (sorted_by.compare)(a, b) };
            (self.is_last)(a).cmp(&(self.is_last)(b)).then(order)
        });
        let paging = Paging::new(params.page, rows.len());
        let header = |(index, column): (usize, &Column<R>)| {
            let is_sorted = column.key == sorted_by.key;
            let descends_next = if is_sorted { !is_descending } else { index > 0 };
            let sort = Some(format!("{}{}", if descends_next { "-" } else { "" }, column.key));
            let address =
                with_query(self.path, &ListParams { filter: params.filter.clone(), sort, page: None });
            let direction = is_sorted.then_some(if is_descending { "descending" } else { "ascending" });
            html! { th scope="col" class=(column.class) aria-sort=[direction] { a href=(address) { (column.title) } } }
        };
        html! {
            .scroll tabindex="0" role="group" aria-label=(self.title) {
                table {
                    thead { tr { @for column in self.columns.iter().enumerate() { (header(column)) } } }
                    tbody {
                        @for row in &rows[paging.range()] {
                            tr { @for column in self.columns { td class=(column.class) { ((column.cell)(row)) } } }
                        }
                    }
                }
            }
            (paging.links(|page| with_query(self.path, &ListParams { page: Some(page), ..params.clone() })))
            p.footnote { (self.footnote) }
        }
    }
}

/// Renders a figure, or says that it is unknown.
pub fn figure(text: Option<String>) -> Html {
    html! { @match text { Some(text) => (text), None => (view::unknown()) } }
}

/// Formats a lag, with `~` if it is an upper bound.
pub fn format_lag(lag: u64, is_inexact: bool) -> String {
    format!("{}{}", if is_inexact && lag > 0 { "~" } else { "" }, thousands(lag))
}

/// Formats records per second, with a decimal only for rates that would round to almost nothing.
pub fn format_rate(rate: f64) -> String {
    match rate > 0.0 && rate < 9.95 {
        true => format!("{:.1}", rate.max(0.1)),
        false => thousands(rate.round() as u64),
    }
}
