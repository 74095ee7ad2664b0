//! The document around every page: its head, the navigation and the dialog.

use maud::{DOCTYPE, Html, html};
use quire_command::advice;
use quire_command::failure::Failure;

use super::{Page, Tone, badge, is_invisible, text};
use crate::assets;
use crate::context::{Context, SignIn};

/// The settings that differ from htmx's defaults:
/// - No history, because htmx would overwrite the state that `stream.js` keeps there.
/// - No timeout, because a confirmed change continues after the browser has stopped waiting.
/// - No settling, because it copies `style` attributes, which the content policy forbids.
const HTMX_CONFIG: &str = "history:false defaultTimeout:0 defaultSettleDelay:0";

/// An entry of the navigation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Section {
    Now,
    Topics,
    Groups,
    Replay,
    Cluster,
}

const NAVIGATION: [(Section, &str, &str); 5] = [
    (Section::Now, "Now", "/"),
    (Section::Topics, "Topics", "/topics"),
    (Section::Groups, "Groups", "/groups"),
    (Section::Replay, "Replay", "/replay"),
    (Section::Cluster, "Cluster", "/cluster"),
];

pub fn layout(context: &Context, page: &Page) -> Html {
    let head = html! {
        meta name="htmx-config" content=(HTMX_CONFIG);
        @for address in assets::addresses(".js") { script defer src=(address) {} }
    };
    let body = html! {
        body data-events=(page.stream) data-stream=(if page.is_paused { "paused" } else { "connecting" }) {
            a.skip href="#main" { "Skip to content" }
            (render_header(context, page.section))
            .banners role="alert" {
                #cluster-lost data-region="connection" {}
                #console-lost {}
            }
            main #main tabindex="-1" {
                p #outcome .notice role="status" hidden {}
                @if !page.stream.starts_with("/jobs/") { (context.jobs.running_links()) }
                (page.body)
            }
            dialog #dialog aria-label="Confirmation" {
                button.quiet.close type="button" data-close aria-label="Close" { "×" }
                #dialog-body {}
            }
        }
    };
    render_document(&page.title, head, body)
}

/// The page for a browser without a session. It leads to `target`, so a shared address survives the sign-in.
pub fn sign_in_page(target: &str, has_wrong_token: bool) -> Html {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let params: Vec<(String, String)> = serde_urlencoded::from_str(query).unwrap_or_default();
    let body = html! {
        body { main.narrow {
            h1 { "Sign in to the Quire console" }
            @if has_wrong_token { p.notice.warning { "This link has been used, or it belongs to another console." } }
            p {
                "Paste the link that " code { (advice!("console")) } " or " code { "quire dev" }
                " printed last. Each link signs in one browser, and the terminal then shows the next one."
            }
            form.toolbar method="get" action=(path) {
                @for (name, value) in params { input type="hidden" name=(name) value=(value); }
                (super::field("Link", html! { input name="token" required autofocus autocomplete="off"; }))
                button.primary { "Sign in" }
            }
            p.muted {
                "Browsers leave out the session when another site links here. If you are signed in already, "
                a href=(target) { "continue to the page" } "."
            }
        } }
    };
    render_document("Sign in", session_script(), body)
}

/// The form of a shared console. It leads to `target`.
pub fn password_page(target: &str, user: &str, notice: Html) -> Html {
    let body = html! {
        body { main.narrow.sign-in {
            h1 { "Sign in to the Quire console" }
            (notice)
            form.stack method="post" action="/login" {
                input type="hidden" name="target" value=(target);
                (super::field("User", html! {
                    input name="user" value=(user) required autofocus[user.is_empty()]
                        autocomplete="username" autocapitalize="none" spellcheck="false";
                }))
                (super::field("Password", html! {
                    input type="password" name="password" required autofocus[!user.is_empty()] autocomplete="current-password";
                }))
                button.primary { "Sign in" }
            }
            p.muted { "Use your Quire user. An administrator sets its password with " code { (advice!("user password")) } "." }
        } }
    };
    render_document("Sign in", session_script(), body)
}

/// The page in place of the form, if the password would not be encrypted.
pub fn refusal_page(failure: &Failure) -> Html {
    let title = "You cannot sign in at this address";
    render_document(
        title,
        html! {},
        html! { body { main.narrow { h1 { (title) } (super::failure(failure)) } } },
    )
}

/// A page that replaces itself with `target`, which removes the token from the address bar.
pub fn forward_page(target: &str) -> Html {
    let head = html! { meta http-equiv="refresh" content={ "0; url=" (target) }; };
    render_document("Signed in", head, html! { body { main.narrow { a href=(target) { "Continue" } } } })
}

fn session_script() -> Html {
    html! { @for address in assets::addresses("session.js") { script defer src=(address) {} } }
}

fn render_document(title: &str, head: Html, body: Html) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" data-root="/" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title.replace(is_invisible, "\u{fffd}")) " · Quire" }
                @for address in assets::addresses(".svg") { link rel="icon" href=(address); }
                @for address in assets::addresses(".css") { link rel="stylesheet" href=(address); }
                (head)
            }
            (body)
        }
    }
}

fn render_header(context: &Context, current: Option<Section>) -> Html {
    html! {
        header.top {
            a.brand href="/" {
                @for address in assets::addresses(".svg") { img src=(address) alt="" width="20" height="20"; }
                "Quire"
            }
            nav aria-label="Sections" {
                @for (section, label, address) in NAVIGATION {
                    a href=(address) aria-current=[(current == Some(section)).then_some("page")] { (label) }
                }
            }
            .session {
                @if !context.allows_changes() { (badge(Tone::Neutral, "read-only")) }
                @let user = context.client.principal();
                @match context.sign_in {
                    SignIn::Link => {
                        @let choice = &context.options.choice;
                        @let cluster = choice.broker_address.clone().or_else(|| choice.name().ok()).unwrap_or_default();
                        span.identity title="User and profile" { (text(user)) " @ " (text(&cluster)) }
                    }
                    SignIn::Password => {
                        span.identity title="User" { (text(user)) }
                        form #sign-out method="post" action="/logout" data-user=(user) { button { "Sign out" } }
                    }
                }
                span #stream-state {}
            }
        }
    }
}
