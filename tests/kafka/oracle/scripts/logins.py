"""The order of requests before a login, on listeners with SASL, and tokens that are refused."""
from typing import Any

from harness.issuer import base64url

from ..connection import Connection
from ..dialogue import Dialogue

Request = tuple[str, dict[str, Any]]


def order_of_a_login(talk: Dialogue) -> None:
    """Only the last answer's error code is compared."""
    versions: Request = "ApiVersions", dict(ClientSoftwareName="oracle", ClientSoftwareVersion="1")
    handshake: Request = "SaslHandshake", dict(Mechanism="SCRAM-SHA-256")
    first: Request = "SaslAuthenticate", dict(AuthBytes=b"n,,n=user,r=nonce")

    def send(step: str, *requests: Request, **framing: bytes) -> None:
        outcome: dict[str, int] | str
        with Connection(talk.address) as connection:
            try:
                for api, body in requests:
                    # After version 0 of the handshake, tokens are not sent as requests.
                    version = 1 if api == "SaslHandshake" else talk.versions[api]
                    connection.send(api, version, body, **framing)
                    outcome = {"ErrorCode": connection.receive(api, version)["ErrorCode"]}
            except ConnectionError:
                outcome = "closed"
        talk.record(requests[-1][0], step, outcome)

    send("before a login", ("Heartbeat", {}))
    send("without ApiVersions", handshake)
    send("bytes behind the last field of a login", versions, handshake, suffix=b"\0")
    send("long client id in a login", versions, handshake, client=b"c" * 32767)
    send("twice before a login", versions, versions)
    send("unknown mechanism", versions, ("SaslHandshake", dict(Mechanism="scram-sha-256")))
    send("without a handshake", versions, first)
    send("second handshake", versions, handshake, handshake)
    send("during a login", handshake, versions)
    send("malformed token", handshake, ("SaslAuthenticate", dict(AuthBytes=b"\xff")))


def refused_tokens(talk: Dialogue) -> None:
    """Compares whole answers, because the challenge is in the bytes."""
    token = "".join(base64url(part) + "." for part in (b'{"alg":"none"}', b'{"sub":"user","iat":1,"exp":2}'))
    for step, messages in {
        "invalid token": [f"n,,|auth=Bearer {token}||", "|"],
        "invalid token with extensions": [f"n,a=user,|auth=bearer {token}|team=billing||", "|"],
        "no token": ["n,,|team=billing||"],
        "acknowledgement without a challenge": ["|"],
    }.items():
        with Connection(talk.address) as connection:
            connection.call("SaslHandshake", 1, Mechanism="OAUTHBEARER")
            for number, message in enumerate(messages):
                sent = message.replace("|", "\x01").encode()
                try:
                    answer = connection.call("SaslAuthenticate", talk.versions["SaslAuthenticate"], AuthBytes=sent)
                except ConnectionError:
                    answer = "closed"
                talk.record("SaslAuthenticate", f"{step} {number}", answer)


SCRIPTS = [order_of_a_login, refused_tokens]
