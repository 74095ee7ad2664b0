//! The frame of a table, which `assets/console.css` styles.

use maud::{Html, html};

/// A table that scrolls sideways if it must. Each column has a title and the classes that its cells have too: `number` aligns
/// right, `wide` takes the remaining width, and `pinned` stays in view. `optional` is hidden on phones, and `detail` on tablets too.
pub fn table(name: &str, columns: &[(&str, &str)], rows: Html) -> Html {
    html! {
        .scroll tabindex="0" role="group" aria-label=(name) {
            table {
                thead { tr { @for (title, class) in columns { th scope="col" class=(class) { (title) } } } }
                tbody { (rows) }
            }
        }
    }
}
