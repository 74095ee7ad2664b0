//! Checks the response schemas against the decoder, and the client against a scripted broker on a paused clock.

use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::*;
use quire_engine::controller::image::logins::ScramMechanism;
use quire_engine::rng::SplitMix64;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio::time::{Instant, advance};

use super::schema::check_response;
use super::stream::Stream;
use super::{Client, ClientError, Login, Progress, ResponseLimits, scram};
use crate::SaslMechanism;
use crate::testing::generator::{corrupt_bytes, random_message};
use crate::testing::mock::{self, MockRequest};
use crate::testing::{CallEntry, all_calls};

async fn connect(
    mechanism: Option<SaslMechanism>,
    respond: impl FnMut(&MockRequest) -> Option<Vec<u8>> + Send + 'static,
) -> Result<Client, ClientError> {
    let (near, far) = duplex(64 * 1024);
    tokio::spawn(mock::serve(far, false, respond));
    let login =
        mechanism.map(|mechanism| Login { mechanism, user: "user".into(), password: "pencil".into() });
    Client::start(Stream::new(near), login).await
}

#[test]
fn response_schemas_agree_with_the_decoder() {
    let mut random = SplitMix64::new(1);
    let mut accepted = 0;
    for CallEntry { key, schema, versions, round_trip } in all_calls() {
        for version in versions.flat_map(|version| [version; 150]) {
            let mut bytes = random_message(schema, version, &mut random, false);
            let checked = check_response(schema, version, bytes[..].into()).expect("it is valid");
            assert_eq!(round_trip(&mut checked.freeze(), version).as_ref(), Some(&bytes), "{key} {version}");
            corrupt_bytes(&mut bytes, &mut random);
            if let Ok(mut checked) = check_response(schema, version, bytes[..].into()).map(Bytes::from) {
                assert!(round_trip(&mut checked, version).is_none() || checked.is_empty(), "{key} {version}");
                accepted += 1;
            }
        }
    }
    assert!(accepted > 100, "{accepted}");
}

#[tokio::test(start_paused = true)]
async fn responses_beyond_the_limits_are_refused() {
    // A million groups with empty names, and then the count alone.
    for (len, bytes_max, expected) in [
        (4 << 20, 5 << 20, "groups is malformed or too large"),
        (0, 99, "groups is malformed"),
        (86, 99, "it has 100 bytes"),
    ] {
        let respond = move |_: &_| Some([&b"\0\0\0\0\0\0\0\x10\0\0"[..], &vec![0; len]].concat());
        let mut client = connect(None, respond).await.unwrap();
        let request = ListGroupsRequest::default();
        let refused =
            client.call_with(&request, 2, ResponseLimits { bytes_max, ..ResponseLimits::DEFAULT }).await;
        assert!(refused.is_err_and(|error| error.to_string().contains(expected)), "{expected}");
        assert_matches!(client.call(request).await, Err(ClientError::Unfinished));
    }
}

#[tokio::test(start_paused = true)]
async fn other_protocols_and_silence_are_recognized() {
    let other = "the answer is not in Kafka's protocol";
    let silent = "no answer in time";
    let other_correlation_id = b"\0\0\0\x0a\0\0\0\x02\0\0\0\0\0\0";
    for (sent, expected) in [
        (&b"HTTP/1.1 400"[..], other),
        (other_correlation_id, other),
        (b"", silent),
        (b"\0\0\0\x0a\0", silent),
    ] {
        let (near, mut far) = duplex(1024);
        far.write_all(sent).await.unwrap();
        assert_eq!(Client::start(Stream::new(near), None).await.err().unwrap().to_string(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_response_is_read_while_the_next_request_waits_to_be_written() {
    let (near, mut far) = duplex(1024);
    let no_versions = b"\0\0\0\x0a\0\0\0\x01\0\0\0\0\0\0";
    far.write_all(no_versions).await.unwrap();
    let mut client = Client::start(Stream::new(near), None).await.unwrap();
    let request = |len| DescribeGroupsRequest::default().with_groups(vec![GroupId("g".repeat(len).into())]);

    client.submit(&request(1), 2).await.unwrap();
    assert_matches!(client.advance().await, Ok(Progress::RequestWritten));
    client.submit(&request(5000), 2).await.unwrap();
    assert!(tokio::time::timeout(Duration::from_secs(60), client.advance()).await.is_err());
    assert_matches!(client.submit(&request(1), 2).await, Err(ClientError::Unfinished));

    let throttled_for_7_ms = b"\0\0\0\x0c\0\0\0\x02\0\0\0\x07\0\0\0\0";
    far.write_all(throttled_for_7_ms).await.unwrap();
    assert_matches!(client.advance().await, Ok(Progress::ResponseBegan));
    assert_eq!(client.next_response::<DescribeGroupsRequest>(2).await.unwrap().throttle_time_ms, 7);
    assert!(client.is_writing());

    let mut received = Vec::new();
    let writing = async move { client.advance().await };
    let (written, _) = tokio::join!(writing, far.read_to_end(&mut received));
    assert_matches!(written, Ok(Progress::RequestWritten));
    assert!(received.ends_with(&[&5000u16.to_be_bytes()[..], &[b'g'; 5000]].concat()));
}

#[tokio::test(start_paused = true)]
async fn throttling_delays_the_next_request_by_at_most_a_minute() {
    let mut times = [3000, -1, i32::MAX, 0].into_iter();
    let respond = move |request: &MockRequest| {
        request.reply(ListGroupsResponse::default().with_throttle_time_ms(times.next()?))
    };
    let mut client = connect(None, respond).await.unwrap();
    let start = Instant::now();
    for seconds in [0, 3, 3, 63] {
        client.call(ListGroupsRequest::default()).await.unwrap();
        assert_eq!(start.elapsed().as_secs(), seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn login_is_repeated_after_half_of_the_session() {
    let mut logins = 0;
    let respond = move |request: &MockRequest| match request.key {
        ApiKey::SaslHandshake => request.reply(SaslHandshakeResponse::default()),
        ApiKey::SaslAuthenticate => {
            logins += 1;
            request.reply(
                SaslAuthenticateResponse::default().with_session_lifetime_ms([10_000, i64::MAX][logins - 1]),
            )
        }
        _ => request.reply(ListGroupsResponse::default().with_error_code(logins as i16)),
    };
    let mut client = connect(Some(SaslMechanism::Plain), respond).await.unwrap();
    for logins in [1, 2, 2] {
        advance(Duration::from_secs(3)).await;
        assert_eq!(client.call(ListGroupsRequest::default()).await.unwrap().error_code, logins);
    }
}

#[tokio::test]
async fn scram_refuses_a_broker_without_the_password_or_with_a_bad_challenge() {
    for (challenge, expected) in [
        ("r=NONCE,s=c2FsdA==,i=4096", "signature is wrong"),
        ("r=NONCE,s=c2FsdA==,i=4095", "4095 SCRAM iterations"),
        ("r=NONCE,s=c2FsdA==,i=16385", "16385 SCRAM iterations"),
        ("r=other,s=c2FsdA==,i=4096", "malformed"),
    ] {
        let respond = move |request: &MockRequest| match request.key {
            ApiKey::SaslHandshake => request.reply(SaslHandshakeResponse::default()),
            _ => {
                let token = request.decode::<SaslAuthenticateRequest>().auth_bytes;
                let reply = challenge.replace("NONCE", str::from_utf8(&token).ok()?.split_once(",r=")?.1);
                request.reply(SaslAuthenticateResponse::default().with_auth_bytes(reply.into()))
            }
        };
        let refused = connect(Some(SaslMechanism::Scram(ScramMechanism::Sha256)), respond).await;
        assert!(refused.is_err_and(|error| error.to_string().contains(expected)), "{expected}");
    }
    assert_eq!(scram::client_first("a=b,c", "x"), "n,,n=a=3Db=2Cc,r=x");
}
