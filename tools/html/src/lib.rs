//! The parts that the console's pages and the reports of `quire bench` share: the style sheet, the script that draws charts, tables,
//! and the escaping of users' text.
#![forbid(unsafe_code)]

pub mod assets;

mod table;
mod text;
mod unit;

pub use table::table;
pub use text::{line, lines, text};
pub use unit::Unit;
