"""The order of requests before a login, on listeners with SASL. Only the last answer's error code is compared."""
from typing import Any

from ..connection import Connection
from ..dialogue import Dialogue

Request = tuple[str, dict[str, Any]]


def order_of_a_login(talk: Dialogue) -> None:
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


SCRIPTS = [order_of_a_login]
