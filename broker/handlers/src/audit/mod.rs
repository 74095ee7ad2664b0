//! Records changes, logins and refusals in the audit log. While auditing is off, each function is one branch.
//!
//! Handlers do not call these one by one. Changes of the metadata pass [`propose`], requests to a group pass
//! [`PendingChange::of_group`], and refusals come from `access`.

mod changes;

use quire_engine::controller::{Request, Response};
use quire_engine::group::request as group;
use quire_host::metadata_log::ProposeError;
use quire_node::tls::refusals::RefusedCertificate;
use quire_protocol::ErrorCode;
use quire_services::audit::{Event, Kind, Origin, Outcome};
use quire_shard::error::RequestError;

use super::access::{Operation, Resource};
use super::caller::Caller;
use super::context::Context;
use super::login::CERTIFICATE_MECHANISM;

/// A change in progress. If it is dropped, as when its client disconnects, it is recorded with an unknown result.
#[must_use]
pub(super) struct PendingChange<'a> {
    caller: &'a Caller,
    events: Vec<Event>,
}

/// Proposes a client's change to the controller, and records it.
pub(super) async fn propose(caller: &Caller, request: Request) -> Result<Response, ProposeError> {
    let change = PendingChange::of_metadata(caller, &request);
    change.finish(caller.context.metadata.propose(request).await)
}

/// Records that the caller lacks a permission.
pub(super) fn record_refusal(caller: &Caller, operation: Operation, resource: Resource) {
    record(caller, || {
        let event = |noun| Event::new(Kind::Rejection, format!("{noun}.{}", operation.name()));
        let event = match resource {
            Resource::Cluster => event("cluster"),
            Resource::Topic(name) => event("topic").on(name),
            Resource::Group(name) => event("group").on(name),
            Resource::TransactionalId(name) => event("transaction").on(name),
        };
        event.with_failure(Outcome::Refused, ErrorCode::NotAuthorized.name())
    });
}

/// Records that the coordinator refused a request, because its member belongs to another principal.
pub(super) fn record_foreign_member(caller: &Caller, group: &str) {
    record(caller, || {
        mark_failed(Event::new(Kind::Rejection, "group.use-member").on(group), ErrorCode::NotAuthorized)
    });
}

/// Records an event that the caller caused.
pub fn record(caller: &Caller, event: impl FnOnce() -> Event) {
    caller.context.audit(|| event().by(caller.origin()));
}

/// Records a login. `principal` must be verified, or the name of a user: any other name may be a misplaced password.
pub fn record_login(
    context: &Context,
    client: &Origin,
    principal: Option<&str>,
    mechanism: &'static str,
    result: Result<(), &'static str>,
) {
    context.audit(|| {
        let origin = principal.map_or_else(|| client.clone(), |name| client.with_principal(name));
        let event = Event::new(Kind::Login, "login").by(origin).with_detail("mechanism", mechanism);
        match result {
            Ok(()) => event,
            Err(why) => event.with_failure(Outcome::Refused, why),
        }
    });
}

/// Records the refusal of a certificate. The subject is the event's resource, so that it also stays in the counts of a flood.
pub(super) fn record_refused_certificate(
    context: &Context,
    client: &Origin,
    subject: &str,
    issuer: &str,
    why: &'static str,
) {
    context.audit(|| {
        let event = Event::new(Kind::Login, "login").by(client.clone()).on(subject);
        event
            .with_detail("mechanism", CERTIFICATE_MECHANISM)
            .with_detail("issuer", issuer)
            .with_failure(Outcome::Refused, why)
    });
}

/// Records a handshake that failed on a listener that takes certificates. `cause` applies if no certificate was `refused`.
pub fn record_failed_handshake(
    context: &Context,
    client: &Origin,
    refused: Option<&RefusedCertificate>,
    cause: Option<&'static str>,
) {
    match refused {
        Some(refused) => {
            record_refused_certificate(context, client, &refused.subject, &refused.issuer, refused.why)
        }
        None => record_login(
            context,
            client,
            None,
            CERTIFICATE_MECHANISM,
            Err(cause.unwrap_or("the TLS handshake failed")),
        ),
    }
}

/// Gives an event the result of a request that failed with this code.
pub(crate) fn mark_failed(event: Event, code: ErrorCode) -> Event {
    event.with_failure(outcome_of(code), code.name())
}

fn outcome_of(code: ErrorCode) -> Outcome {
    match code {
        ErrorCode::NotAuthorized => Outcome::Refused,
        // A broker that stops does not wait for the controller's response.
        _ if code.is_outcome_unknown() || code == ErrorCode::ShuttingDown => Outcome::Unknown,
        _ => Outcome::Failed,
    }
}

impl<'a> PendingChange<'a> {
    pub(super) fn begin(caller: &'a Caller, event: impl FnOnce() -> Event) -> PendingChange<'a> {
        PendingChange::begin_all(caller, || vec![event()])
    }

    pub(super) fn of_metadata(caller: &'a Caller, request: &Request) -> PendingChange<'a> {
        PendingChange::begin_all(caller, || changes::of_metadata(&caller.image(), request))
    }

    /// Records nothing for members' requests and for reads.
    pub(super) fn of_group(caller: &'a Caller, request: &group::Request) -> PendingChange<'a> {
        PendingChange::begin_all(caller, || Vec::from_iter(changes::of_group(&caller.context, request)))
    }

    fn begin_all(caller: &'a Caller, events: impl FnOnce() -> Vec<Event>) -> PendingChange<'a> {
        PendingChange {
            caller,
            events: if caller.context.features.audit.is_some() { events() } else { Vec::new() },
        }
    }

    /// Records the change with its result, and returns the result.
    pub(super) fn finish<T, E: Clone + Into<RequestError>>(mut self, result: Result<T, E>) -> Result<T, E> {
        for event in std::mem::take(&mut self.events) {
            record(self.caller, || match &result {
                Ok(_) => event,
                Err(error) => mark_failed(event, error.clone().into().code),
            });
        }
        result
    }

    /// Like [`PendingChange::finish`], for a resource that only the change's result names.
    pub(super) fn finish_on<T, E: Clone + Into<RequestError>>(
        mut self,
        result: Result<T, E>,
        resource: fn(&T) -> String,
    ) -> Result<T, E> {
        if let Ok(created) = &result
            && let Some(event) = self.events.pop()
        {
            self.events.push(event.on(&resource(created)));
        }
        self.finish(result)
    }

    /// Like [`PendingChange::finish`]. A failed change names only a user that exists: any other name may be a misplaced password.
    pub(super) fn finish_for_user(
        mut self,
        name: &str,
        result: Result<(), RequestError>,
    ) -> Result<(), RequestError> {
        if result.as_ref().is_err_and(|error| outcome_of(error.code) != Outcome::Unknown)
            && self.caller.image().logins().user(name).is_none()
            && let Some(event) = self.events.pop()
        {
            self.events.push(event.without_resource());
        }
        self.finish(result)
    }

    /// Like [`PendingChange::finish`], and lists the partitions that the coordinator left unchanged.
    pub(super) fn finish_in_group<E: Clone + Into<RequestError>>(
        mut self,
        result: Result<group::Response, E>,
    ) -> Result<group::Response, E> {
        if let Ok(response) = &result
            && let Some(event) = self.events.pop()
        {
            self.events.push(changes::with_unchanged(event, &self.caller.image(), response));
        }
        self.finish(result)
    }
}

impl Drop for PendingChange<'_> {
    fn drop(&mut self) {
        for event in std::mem::take(&mut self.events) {
            record(self.caller, || {
                event.with_failure(Outcome::Unknown, "the request ended before its result was known")
            });
        }
    }
}
