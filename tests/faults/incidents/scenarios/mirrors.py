"""A mirror on host 1, and its source on host 2."""
from history.hosts import address

from ..operator import Operator
from ..scenario import provokes
from ..site import Site


@provokes("mirror-failing", "mirror-lagging", minutes=2)
def mirror_and_source(site: Site, operator: Operator) -> None:
    site.boot(2)
    site.on(2, "acl", "add", "anonymous", "administer")
    site.on(2, "topic", "create", "orders", "--partitions", 1)
    site.on(2, "produce", "orders", "paid")
    site.variables[1] |= {"QUIRE_MIRROR_SOURCES_OLD_BOOTSTRAP": f"{address(2)}:9092", "QUIRE_MIRROR_SOURCES_OLD_TLS": "false"}
    site.found_standalone()
    site("mirror", "start", "old", "--all", "--no-follow")

    site.on(2, "topic", "create", "refunds", "--partitions", 1)
    assert "quire mirror status" in operator.sees("mirror-failing", 180, alert="QuireMirrorIncomplete")
    operator.pastes(site.unchecked("mirror", "status"), "quire mirror start")

    site.halt(2)
    operator.sees("mirror-lagging", 120, alert="QuireMirrorLagging")
    site.boot(2)
