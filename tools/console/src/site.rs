//! All routes of one [`Context`], for requests that have been admitted.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::{StatusCode, Uri};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{Html, IntoResponse, Response};

use crate::context::Context;
use crate::server::FORM_BYTES_MAX;
use crate::view::{self, Page, PageError};
use crate::{assets, deadline, jobs, live, pages};

/// How long a page waits for the cluster.
const PAGE_TIMEOUT: Duration = Duration::from_secs(8);

pub fn router(context: Arc<Context>) -> Router {
    Router::new()
        .merge(pages::routes())
        .merge(assets::routes())
        .merge(jobs::routes())
        .merge(live::routes())
        .fallback(async |uri: Uri| PageError::not_found(format!("the console has no page {}", uri.path())))
        .layer(DefaultBodyLimit::max(FORM_BYTES_MAX))
        .layer(from_fn_with_state(context.clone(), render_page))
        .with_state(context)
}

pub fn is_for_fragment(request: &Request) -> bool {
    request.headers().contains_key("hx-request")
}

/// Puts a [`Page`] or a [`PageError`] into the layout. htmx receives an error without the layout.
async fn render_page(State(context): State<Arc<Context>>, request: Request, next: Next) -> Response {
    if context.is_closed() {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    }
    let is_fragment = is_for_fragment(&request);
    let mut response = match request.method().is_safe() {
        true => {
            let response = run_or_offer_undeletion(&context, request, next);
            deadline::within(PAGE_TIMEOUT, response).await.map_err(PageError::from).into_response()
        }
        false => next.run(request).await,
    };
    let html =
        match (response.extensions_mut().remove::<Page>(), response.extensions_mut().remove::<PageError>()) {
            (Some(page), _) => view::layout(&context, &page),
            (_, Some(error)) if is_fragment => view::failure(error.failure()),
            (_, Some(error)) => view::layout(&context, &error.into_page()),
            (None, None) => return response,
        };
    (response.status(), Html(html.into_string())).into_response()
}

/// Replaces "Not found" with the offer to undelete, at every address of a deleted topic.
async fn run_or_offer_undeletion(context: &Context, request: Request, next: Next) -> Response {
    let uri = request.uri().clone();
    let is_fragment = is_for_fragment(&request);
    let response = next.run(request).await;
    if response.status() != StatusCode::NOT_FOUND || is_fragment {
        return response;
    }
    match pages::offer_undeletion(context, &uri).await {
        Some(page) => (StatusCode::NOT_FOUND, page).into_response(),
        None => response,
    }
}
