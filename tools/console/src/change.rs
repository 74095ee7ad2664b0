//! Every change takes two requests: the first shows its effect and its command, and the second makes it.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::extract::rejection::StringRejection;
use axum::routing::{MethodRouter, post};
use maud::{Html, ToHtml, html};
use quire_base::tasks::spawn;
use quire_command::failure::Failure;
use quire_command::needs::Needs;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::command_line::CommandLine;
use crate::context::{Context, Routes};
use crate::server::FORM_BYTES_MAX;
use crate::view::{self, Fragment, PageError, Tone};
use crate::{deadline, params};

/// A change to the cluster. The type is a flat struct of its form's fields.
pub trait Change: Serialize + DeserializeOwned + Send + 'static {
    /// The address that the form posts to.
    const PATH: &'static str;
    /// How long the preview may take.
    const PREVIEW_TIMEOUT: Duration = Duration::from_secs(15);

    /// Describes the change without making it. May replace relative values in `self`, so that `apply` does what was shown.
    fn preview(&mut self, context: &Arc<Context>) -> impl Future<Output = Result<Preview, Failure>> + Send;

    /// Makes the change.
    fn apply(self, context: &Arc<Context>) -> impl Future<Output = Result<Outcome, Failure>> + Send;

    /// Returns the change that takes this one back. The outcome's message gets a button that opens its preview.
    fn undo(&self) -> Option<Self> {
        None
    }
}

/// The dialog that asks for confirmation.
pub struct Preview {
    /// A question, such as "Delete topic flights?".
    pub title: String,
    /// The effect: the result of a dry run, if the change has one.
    pub effect: Html,
    /// The command that does the same. `None` only if the command line has none.
    pub command: Option<CommandLine>,
    pub confirmation: Confirmation,
}

/// The button that makes a change, with its label.
pub enum Confirmation {
    Normal(&'static str),
    /// The change deletes or skips data.
    Destructive(&'static str),
    /// The change would have no effect, so the dialog has no such button.
    NothingToDo,
}

/// The result of a change. The browser loads `address` and shows `message` there.
pub struct Outcome {
    message: String,
    tone: Tone,
    /// `None` loads the current page again.
    pub address: Option<String>,
}

impl Outcome {
    /// The change has had its whole effect.
    pub fn done(message: String) -> Outcome {
        Outcome { message, tone: Tone::Good, address: None }
    }

    /// The cluster has accepted the change, but the change has not finished, or the user must check its effect.
    pub fn warning(message: String) -> Outcome {
        Outcome { message, tone: Tone::Warning, address: None }
    }

    /// Leads to another page.
    pub fn at(self, address: String) -> Outcome {
        Outcome { address: Some(address), ..self }
    }
}

/// A confirmed form, encoded as one field. Browsers would alter line ends and NUL in separate hidden fields.
#[derive(Deserialize)]
struct Confirmed {
    #[serde(default)]
    form: String,
}

/// Returns the routes that preview and apply a change.
pub fn routes<C: Change>() -> Routes {
    let (preview, apply): (MethodRouter<_>, MethodRouter<_>) = (post(preview::<C>), post(apply::<C>));
    Routes::new().route(C::PATH, preview).route(&format!("{}/confirm", C::PATH), apply)
}

/// Renders a form whose submission opens the preview of `C`. A read-only console shows no form.
pub fn form<C: Change>(context: &Context, fields: Html) -> Html {
    html! {
        @if context.allows_changes() {
            form.change hx-post=(C::PATH) hx-target="#dialog-body" hx-sync="queue last" { (fields) }
        }
    }
}

/// Renders a button that opens the preview of `change`. A read-only console shows no button.
pub fn button<C: Change>(context: &Context, change: &C, label: impl ToHtml) -> Html {
    html! {
        @if context.allows_changes() {
            button type="button" hx-post={ (C::PATH) "?" (encode(change)) } hx-target="#dialog-body" { (label) }
        }
    }
}

/// Renders who still needs the records that a change deletes or skips.
pub fn render_needs(needs: &Needs) -> Html {
    html! {
        @for warning in &needs.warnings { p.notice.warning { "warning: " (view::text(warning)) } }
        @for note in &needs.notes { p.notice { (view::text(note)) } }
    }
}

/// Returns the warnings as a form field for [`check_warned`].
pub fn encode_warnings(needs: &Needs) -> String {
    Vec::from_iter(needs.warnings.iter().map(|warning| without_counts(warning))).join("\n")
}

/// Fails if the records have a reader that the preview has not named. `warned` is the preview's [`encode_warnings`].
pub fn check_warned(warned: &str, needs: &Needs) -> Result<(), Failure> {
    for warning in &needs.warnings {
        let expected = without_counts(warning);
        if !warned.lines().any(|shown| shown == expected) {
            return Err(Failure::failed(format!(
                "nothing was deleted, because this warning is new: {warning}"
            ))
            .hint("close this dialog and repeat the preview"));
        }
    }
    Ok(())
}

/// Removes the numbers and their plurals, because a busy topic changes them between every preview and its confirmation.
fn without_counts(warning: &str) -> String {
    let words =
        warning.split_whitespace().filter(|word| !word.chars().all(|c| c.is_ascii_digit() || c == ','));
    let singulars = words.map(|word| match word {
        "records" | "jobs" | "letters" | "partitions" | "warnings" => word.trim_end_matches('s'),
        _ => word,
    });
    Vec::from_iter(singulars).join(" ")
}

async fn preview<C: Change>(
    State(context): State<Arc<Context>>,
    uri: axum::http::Uri,
    body: Result<String, StringRejection>,
) -> Result<Fragment, PageError> {
    let mut change: C = params::parse(&format!("{}&{}", uri.query().unwrap_or_default(), read_form(body)?))?;
    let Preview { title, effect, command, confirmation } =
        deadline::within(C::PREVIEW_TIMEOUT, change.preview(&context)).await??;
    let form = encode_for_confirmation(&change)?;
    // The button has `hx-post`, because htmx reads that element's property `form`.
    // On the form itself, the property would be the hidden field of the same name.
    let confirm = |class: &str, label: &str, has_focus: bool| {
        html! {
            button class=(class) autofocus[has_focus] hx-post={ (C::PATH) "/confirm" } hx-target="#dialog-body"
                hx-disable="#dialog button" { (label) }
        }
    };
    Ok(Fragment(html! {
        h2 #dialog-title { (view::text(&title)) }
        .effect { (effect) }
        @if let Some(command) = command {
            p.label { "The same on the command line" }
            (command)
        }
        form.actions {
            input type="hidden" name="form" value=(form);
            @match confirmation {
                Confirmation::Normal(label) => {
                    button type="button" data-close { "Cancel" } (confirm("primary", label, true))
                }
                Confirmation::Destructive(label) => {
                    button type="button" data-close autofocus { "Cancel" } (confirm("danger", label, false))
                }
                Confirmation::NothingToDo => button type="button" data-close autofocus { "Close" },
            }
        }
    }))
}

async fn apply<C: Change>(
    State(context): State<Arc<Context>>,
    body: Result<String, StringRejection>,
) -> Result<Fragment, PageError> {
    let change: C = params::parse(&params::parse::<Confirmed>(&read_form(body)?)?.form)?;
    let undo = change.undo().map(|undo| format!("{}?{}", C::PATH, encode(&undo)));
    // The task finishes the change even if the browser goes away.
    let applied = spawn(async move {
        let outcome = change.apply(&context).await;
        context.monitor.invalidate();
        outcome
    })
    .await;
    let Outcome { message, tone, address } =
        applied.map_err(|error| Failure::failed(error.to_string()))??;
    Ok(Fragment(html! {
        p data-outcome=(tone.class()) data-address=[address] data-undo=[undo] { (view::text(&message)) }
    }))
}

fn read_form(body: Result<String, StringRejection>) -> Result<String, Failure> {
    body.map_err(|rejection| Failure::usage(format!("the form cannot be read: {}", rejection.body_text())))
}

/// Fails if the confirmation would be too large. The browser encodes the result a second time.
fn encode_for_confirmation(change: &impl Serialize) -> Result<String, Failure> {
    let form = encode(change);
    if encode(&[("form", &form)]).len() > FORM_BYTES_MAX {
        return Err(Failure::usage("the change is too large for the console").hint("use the command line"));
    }
    Ok(form)
}

fn encode(change: &impl Serialize) -> String {
    serde_urlencoded::to_string(change).expect("a form is flat")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_confirmation_accepts_other_counts_but_no_other_reader() {
        let needs = |group: &str, records: &str| {
            let mut needs = Needs::default();
            needs.warnings.push(format!("group {group} would lose {records} of t"));
            needs
        };
        let warned = encode_warnings(&needs("g1", "1 unread record"));

        assert!(check_warned(&warned, &Needs::default()).is_ok());
        assert!(check_warned(&warned, &needs("g1", "1,200 unread records")).is_ok());
        assert!(check_warned(&warned, &needs("g2", "1 unread record")).is_err());
        assert!(check_warned("", &needs("g1", "1 unread record")).is_err());
    }

    #[test]
    fn a_preview_fails_if_its_confirmation_would_be_too_large() {
        let fits =
            |text: &str| encode_for_confirmation(&[("value", text.repeat(FORM_BYTES_MAX / 8))]).is_ok();
        assert_eq!((fits("ee"), fits("é")), (true, false));
    }
}
