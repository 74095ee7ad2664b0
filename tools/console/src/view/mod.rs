//! The layout, and the elements that all pages use. The style sheet of `quire-html` styles them.

mod chart;
mod elements;
mod layout;
mod paging;
mod response;

pub use chart::{Chart, Series, sparkline};
pub use elements::{
    Tone, absent, badge, empty_state, failure, field, heading, name, panel, stat, tabs, timestamp, unknown,
};
pub use layout::{Section, forward_page, layout, password_page, refusal_page, sign_in_page};
pub use paging::Paging;
pub use quire_command::printable::is_invisible;
pub use quire_html::{Unit, line, lines, table, text};
pub use response::{Fragment, Page, PageError};
