//! DescribeUserScramCredentials and AlterUserScramCredentials, on the users of `quire user`.

use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
};
use kafka_protocol::protocol::StrBytes;
use quire_engine::controller::image::logins::{Password, ScramMechanism};
use quire_handlers::caller::Caller;
use quire_handlers::users::{self, SaltedPassword};
use quire_protocol::ErrorCode;
use quire_shard::error::RequestError;

use super::client::Client;
use super::concurrently::concurrently;
use super::errors::{self, Failure};

const RESOURCE_NOT_FOUND: i16 = 91;
const DUPLICATE_RESOURCE: i16 = 92;
const UNACCEPTABLE_CREDENTIAL: i16 = 93;

enum CredentialChange {
    Set(ScramCredentialUpsertion),
    Delete(ScramCredentialDeletion),
}

/// A request that names no user describes all users that have a password.
pub(super) fn describe_credentials(
    client: &Client,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let asked = errors::reject_duplicates(request.users.unwrap_or_default(), |user| user.name.clone());
    let response = DescribeUserScramCredentialsResponse::default();
    let logins = match users::list(&client.caller) {
        Ok(logins) => logins,
        Err(error) => {
            let (code, message) = Failure::code_and_message(Some(cluster_failure(error)));
            let refused =
                asked.iter().map(|_| describe_user(StrBytes::default(), Err(Failure::new(code, ""))));
            return response
                .with_error_code(code)
                .with_error_message(message)
                .with_results(refused.collect());
        }
    };
    let results = if asked.is_empty() {
        let passwords =
            logins.users().filter_map(|user| Some((user.name.to_string(), user.password.as_deref()?)));
        passwords.map(|(name, password)| describe_user(name.into(), Ok(password))).collect()
    } else {
        let find = |name: &str| {
            logins
                .user(name)
                .and_then(|user| user.password.as_deref())
                .ok_or_else(|| Failure::new(RESOURCE_NOT_FOUND, "the user has no password"))
        };
        let one = |(name, once): (StrBytes, Result<_, Failure>)| {
            let found = once.map_err(duplicate).and_then(|_| find(&name));
            describe_user(name, found)
        };
        asked.into_iter().map(one).collect()
    };
    response.with_error_message(None).with_results(results)
}

/// As in Kafka, one request makes at most one change to a user.
pub(super) async fn alter_credentials(
    client: &Client,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let deletions = request.deletions.into_iter().map(CredentialChange::Delete);
    let changes = deletions.chain(request.upsertions.into_iter().map(CredentialChange::Set)).collect();
    let changes = errors::reject_duplicates(changes, |change| match change {
        CredentialChange::Set(set) => set.name.clone(),
        CredentialChange::Delete(delete) => delete.name.clone(),
    });
    let result = |name, (code, message)| {
        AlterUserScramCredentialsResult::default()
            .with_user(name)
            .with_error_code(code)
            .with_error_message(message)
    };
    let response = AlterUserScramCredentialsResponse::default();
    if let Err(error) = users::authorize_credential_change(&client.caller) {
        // Only the first result gets the message, or a request of short names would cause a long response.
        let (code, mut message) = Failure::code_and_message(Some(cluster_failure(error)));
        let refused = changes.into_iter().map(|(name, _)| result(name, (code, message.take())));
        return response.with_results(refused.collect());
    }
    let results = concurrently(changes, |(name, change)| async move {
        let failure = alter(&client.caller, &name, change).await.err();
        result(name, Failure::code_and_message(failure))
    });
    response.with_results(results.await)
}

fn describe_user(name: StrBytes, password: Result<&Password, Failure>) -> DescribeUserScramCredentialsResult {
    let infos = password.iter().flat_map(|password| &password.0).map(|(mechanism, credential)| {
        CredentialInfo::default()
            .with_mechanism(*mechanism as i8)
            .with_iterations(credential.iterations.get() as i32)
    });
    let result =
        DescribeUserScramCredentialsResult::default().with_user(name).with_credential_infos(infos.collect());
    let (code, message) = Failure::code_and_message(password.err());
    result.with_error_code(code).with_error_message(message)
}

async fn alter(
    caller: &Caller,
    name: &str,
    change: Result<CredentialChange, Failure>,
) -> Result<(), Failure> {
    let change = change.map_err(duplicate)?;
    if name.is_empty() {
        return Err(Failure::new(UNACCEPTABLE_CREDENTIAL, "the user's name is empty"));
    }
    let (outcome, refusal_code) = match change {
        CredentialChange::Set(set) => {
            let password = SaltedPassword {
                mechanism: parse_mechanism(set.mechanism)?,
                salt: &set.salt,
                iterations: set.iterations.try_into().unwrap_or(0),
                salted: &set.salted_password,
            };
            (users::set_credential(caller, name, password).await, UNACCEPTABLE_CREDENTIAL)
        }
        CredentialChange::Delete(delete) => (
            users::delete_credential(caller, name, parse_mechanism(delete.mechanism)?).await,
            RESOURCE_NOT_FOUND,
        ),
    };
    outcome.map_err(|error| match error.code {
        ErrorCode::InvalidRequest | ErrorCode::NotPossible => Failure::new(refusal_code, error.message),
        _ => cluster_failure(error),
    })
}

fn parse_mechanism(number: i8) -> Result<ScramMechanism, Failure> {
    ScramMechanism::from_number(number.into())
        .ok_or_else(|| Failure::new(errors::UNSUPPORTED_SASL_MECHANISM, "use SCRAM-SHA-256 or SCRAM-SHA-512"))
}

fn duplicate(_: Failure) -> Failure {
    Failure::new(DUPLICATE_RESOURCE, "the request names the user twice: send one request for each mechanism")
}

fn cluster_failure(error: RequestError) -> Failure {
    match error.code {
        ErrorCode::NotAuthorized => Failure::new(errors::CLUSTER_AUTHORIZATION_FAILED, error.message),
        _ => error.into(),
    }
}
