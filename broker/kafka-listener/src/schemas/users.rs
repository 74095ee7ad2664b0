//! Requests about users. The fields are those of Kafka's own message definitions.

use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
use quire_kafka::schema::{Field, Kind, Schema, bytes, int8, int32, list, text};

static USER_NAME: &[Field] = &[text("name")];
/// The fields of Kafka's DescribeUserScramCredentials request, version 0.
pub(crate) static DESCRIBE_USER_SCRAM_CREDENTIALS: Schema = Schema {
    flexible_from: 0,
    fields: &[list::<UserName>("users", &Kind::Struct(USER_NAME)).nullable_from(0)],
};

static SCRAM_CREDENTIAL_DELETION: &[Field] = &[text("name"), int8("mechanism")];
static SCRAM_CREDENTIAL_UPSERTION: &[Field] =
    &[text("name"), int8("mechanism"), int32("iterations"), bytes("salt"), bytes("salted_password")];
/// The fields of Kafka's AlterUserScramCredentials request, version 0.
pub(crate) static ALTER_USER_SCRAM_CREDENTIALS: Schema = Schema {
    flexible_from: 0,
    fields: &[
        list::<ScramCredentialDeletion>("deletions", &Kind::Struct(SCRAM_CREDENTIAL_DELETION)),
        list::<ScramCredentialUpsertion>("upsertions", &Kind::Struct(SCRAM_CREDENTIAL_UPSERTION)),
    ],
};
