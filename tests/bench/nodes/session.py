"""Aligns a fault with the session renewals of its victim.

Milvus renews a 15 s session every 5 s, so it expires 10 to 15 s after a fault. Each system under test has its own,
nearly constant startup time. Without this alignment, the same system would get the longer wait in every round.
"""

import json
import time

from processes import eventually
from protocol import ask

SESSIONS = {"key": b"by-dev/meta/session/", "range_end": b"by-dev/meta/session0"}
RENEWALS_IN_A_TTL = 3


class Session:
    def __init__(self, etcd_port: int, owner_port: int) -> None:
        self._etcd_port = etcd_port
        leases = {
            row.lease
            for row in ask(etcd_port, "etcdserverpb.KV/Range", **SESSIONS).kvs
            if row.lease and json.loads(row.value)["Address"].endswith(f":{owner_port}")
        }
        assert len(leases) == 1, f"the process at port {owner_port} has {len(leases)} sessions"
        self._lease = leases.pop()

    def wait_until_between_renewals(self) -> None:
        """Returns halfway from one renewal to the next, when the session has its average time left."""
        seen = []

        def is_renewed() -> bool:
            seen.append(ask(self._etcd_port, "etcdserverpb.Lease/LeaseTimeToLive", ID=self._lease))
            return len(seen) > 1 and seen[-1].TTL > seen[-2].TTL

        eventually("the session is renewed", is_renewed)
        time.sleep(seen[-1].grantedTTL / RENEWALS_IN_A_TTL / 2)
