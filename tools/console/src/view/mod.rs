//! The layout, and the elements that all pages use. `assets/console.css` styles them.

mod chart;
mod elements;
mod layout;
mod paging;
mod response;
mod text;

pub use chart::{Chart, Line, Mark, Series, StaticChart, Stroke, Unit, sparkline};
pub use elements::{
    Tone, absent, badge, empty_state, failure, field, heading, name, panel, stat, table, tabs, timestamp,
    unknown,
};
pub use layout::{Section, forward_page, layout, password_page, refusal_page, sign_in_page};
pub use paging::Paging;
pub use response::{Fragment, Page, PageError};
pub use text::{is_invisible, line, lines, text};
