//! Users and their permissions. The console only lists them, because a new user's key belongs in a file.

use std::sync::Arc;

use axum::extract::State;
use maud::{Html, html};
use quire_client::acl::{Operation, ResourceType};
use quire_client::{Permissions, Timestamp, User};
use quire_command::cluster::users;
use quire_command::time;
use serde::{Deserialize, Serialize};

use crate::address;
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::pages::permissions::may;
use crate::params::Params;
use crate::view::{self, Page, PageError, Paging, Section, Tone};

/// The characters of a user's permissions that its row shows. The second table lists them all.
const PERMISSION_CHARS_MAX: usize = 200;

const USER_COMMANDS: [(&str, &str); 4] = [
    ("Create a user and its profile", "user create NAME --may consume:PREFIX --out NAME.toml"),
    ("Set a password for Kafka's clients", "user password NAME"),
    ("Write a new profile", "user renew NAME --out NAME.toml"),
    ("Revoke all profiles and the password", "user revoke NAME"),
];
const PERMISSION_COMMANDS: [(&str, &str); 6] = [
    ("Grant a permission on topics", "acl add NAME produce --prefix PREFIX"),
    ("Grant a permission on groups", "acl add NAME join --group PREFIX"),
    ("Let a user look at everything", "acl add NAME view"),
    ("Deny an operation", "acl add NAME consume --topic TOPIC --deny"),
    ("See why something is allowed or refused", "acl check NAME consume --topic TOPIC"),
    ("Revoke a permission", "acl remove NAME produce --prefix PREFIX"),
];

/// The only principal to show, and the page of each table.
#[derive(Clone, Serialize, Deserialize)]
pub struct Query {
    principal: Option<String>,
    users: Option<usize>,
    permissions: Option<usize>,
}

impl Query {
    fn principal(&self) -> Option<&str> {
        self.principal.as_deref().filter(|name| !name.is_empty())
    }
}

pub async fn page(
    State(context): State<Arc<Context>>,
    Params(query): Params<Query>,
) -> Result<Page, PageError> {
    if !may(&context, Operation::Describe, ResourceType::Cluster, "").await {
        let notice = html! { p.notice { "Only administrators and viewers may list users and permissions." } };
        return Ok(Page::new(Section::Cluster, "Users", html! { (super::header("Users")) (notice) }));
    }
    let admin = context.client.admin();
    let principal = query.principal();
    let listed_users = async {
        match principal {
            Some(name) => admin.find_user(name).await.map(Vec::from_iter),
            None => admin.list_users().await,
        }
    };
    let listed = tokio::try_join!(listed_users, users::permissions_for(&context.client, principal));
    let (users, permissions) = listed?;
    let content = html! {
        form.toolbar method="get" action="/cluster/users" role="search" {
            input type="search" name="principal" value=[principal] placeholder="Exact name" aria-label="Principal" data-key="/";
            button { "Find" }
        }
        (view::panel("Users", user_table(&users, &permissions, &query)))
        (view::panel("Permissions", permission_table(&permissions, &query)))
        .columns {
            (render_commands(&context, "Change users", &USER_COMMANDS))
            (render_commands(&context, "Change permissions", &PERMISSION_COMMANDS))
        }
    };
    Ok(Page::new(Section::Cluster, "Users", html! { (super::header("Users")) (content) }))
}

fn user_table(all: &[User], permissions: &Permissions, query: &Query) -> Html {
    if all.is_empty() {
        return view::empty_state(match query.principal() {
            Some(_) => "No user has this name.",
            None => "There are no users besides the administrator.",
        });
    }
    let (paging, now) = (Paging::new(query.users, all.len()), time::now());
    let summaries = users::summarize_permissions(permissions);
    let granted = |user: &User| summaries.get(user.name.as_str()).map_or("", String::as_str);
    let rows = html! { @for user in &all[paging.range()] { (user_row(user, granted(user), now)) } };
    let columns = [
        ("User", ""),
        ("Last seen", "optional"),
        ("Expires", ""),
        ("Password", ""),
        ("Permissions", "wide optional"),
    ];
    html! {
        (view::table("Users", &columns, rows))
        (paging.links(|page| address::with_query("/cluster/users", &Query { users: Some(page), ..query.clone() })))
    }
}

fn user_row(user: &User, granted: &str, now: Timestamp) -> Html {
    html! {
        tr {
            td.clip { (view::text(&user.name)) }
            td.optional { (users::describe_last_seen(user, now)) }
            td.bad[user.expires_at.is_some_and(|end| end <= now)] {
                @if user.is_revoked() { (view::badge(Tone::Warning, "revoked")) } @else { (users::describe_expiry(user)) }
            }
            td { (if user.has_password { "yes" } else { "no" }) }
            td.wide.optional.mono { (view::line(granted.as_bytes(), PERMISSION_CHARS_MAX)) }
        }
    }
}

fn permission_table(permissions: &Permissions, query: &Query) -> Html {
    let all = users::permission_rows(permissions);
    if all.is_empty() {
        return view::empty_state(match query.principal() {
            Some(_) => "No permission applies to this principal.",
            None => "No permissions are granted: only the administrator's profile may do anything.",
        });
    }
    let paging = Paging::new(query.permissions, all.len());
    let rows = html! {
        @for row in &all[paging.range()] {
            tr {
                td.wrap { (view::text(&row.principal)) @if row.principal == "*" { span.muted { " all clients, anonymous ones included" } } }
                td.bad[row.is_denial] { (row.may) }
                td.wrap { (view::text(&row.with)) }
            }
        }
    };
    html! {
        (view::table("Permissions", &[("Principal", ""), ("Operation", ""), ("Resource", "")], rows))
        (paging.links(|page| address::with_query("/cluster/users", &Query { permissions: Some(page), ..query.clone() })))
    }
}

fn render_commands(context: &Context, title: &str, commands: &[(&str, &str)]) -> Html {
    let list = html! {
        .padded {
            @for (purpose, command) in commands {
                div { p.label { (purpose) } (CommandLine::new(&context.options.choice, command)) }
            }
        }
    };
    view::panel(title, list)
}
