"""Sends the same requests to Consul and to proxies, and compares the replies.

A request is a line ``METHOD PATH BODY``. Each side fills in its own values:

* ``~``: a prefix that no other comparison uses.
* ``<s0>``, ``<s1>``: the sessions in the order of their creation; an unknown id before that.
* ``<KEY>``: the last ``ModifyIndex`` that a reply has shown for this key.

Indexes are compared by their relation to earlier ones. Three differences are left out, and have
tests of their own: `READ_ONLY_FIELDS`, the indexes of `_rewritten` keys, and `LISTING_INDEX`.
"""

from __future__ import annotations

import json
import re
from base64 import b64encode
from itertools import count, cycle
from random import Random
from uuid import UUID

from tests.interop.servers import receive, send

MATCHED_TEXTS = re.compile(r"^invalid session|^Invalid Session TTL")
"""Patroni looks for these."""
HEADERS = ("X-Consul-KnownLeader", "X-Consul-LastContact")
UNSEEN_INDEX = 999_999_998
READ_ONLY_FIELDS = {"Index", "LastContact", "KnownLeader", "ConsistencyLevel"}
"""Only Consul has them in the reply to a transaction that only reads."""
LISTING_INDEX = "index of a changed listing"
"""Ours must always rise. Consul's may not after a recursive delete."""

_prefixes = count()


def _relation(before, now):
    return "higher" if now > before else "same" if now == before else "lower"


def _rewritten(key, line):
    """Whether a transaction writes this key more than once."""
    writes = re.findall(r'"Verb": "(?!get|check)(.*?)", "Key": "(.*?)"', line)
    return sum(key.startswith(k) if verb == "delete-tree" else key == k for verb, k in writes) > 1


class Side:
    """One store. Its ports take turns."""

    def __init__(self, ports, prefix):
        self._ports, self._prefix = cycle(ports), prefix
        self._sessions, self._indexes, self._listings = [], {}, {}
        self.last = None

    def ask(self, line):
        return self.receive(line, self.send(line))

    def send(self, line):
        filled = re.sub("<(.*?)>", self._value, line.replace("~", self._prefix))
        method, path, *body = filled.split(" ", 2)
        return send(next(self._ports), method, path, "".join(body).encode("latin-1"))

    def _value(self, found):
        if not re.fullmatch(r"s\d+", found[1]):
            return str(self._indexes.get(found[1], UNSEEN_INDEX))
        number = int(found[1][1:])
        return dict(enumerate(self._sessions)).get(number, str(UUID(int=number + 1)))

    def receive(self, line, connection):
        """Return what must be equal on both sides."""
        reply = self.last = receive(connection)
        seen = {"status": reply.status}
        is_absent = reply.status == 404 and line.startswith("GET kv/")
        if reply.status == 301:
            return seen | {"location": reply.headers["Location"]}
        if reply.status not in (200, 409) and not is_absent:
            return seen | {"text": MATCHED_TEXTS.findall(reply.body.decode())}
        if line.startswith("GET"):
            seen |= {name: reply.headers[name] for name in HEADERS} | self._index(line, reply)
        if not (reply.body and reply.headers.get_content_type() == "application/json"):
            return seen | {"bytes": reply.body}
        body = reply.json()
        if line.startswith("PUT session/create"):
            self._sessions.append(str(UUID(body["ID"])))
        if line.startswith("PUT txn"):
            body = self._transaction(line.replace("~", self._prefix), body)
        if line.startswith("GET session/list"):
            ids = [each["ID"] for each in body]
            seen["is sorted"] = ids == sorted(ids)
            body = [body[ids.index(each)] for each in self._sessions if each in ids]
        return seen | {"json": self._comparable(body)}

    def _transaction(self, line, body):
        for result in body["Results"] or ():
            if _rewritten(result["KV"]["Key"], line):
                del result["KV"]["CreateIndex"], result["KV"]["ModifyIndex"]
        return {name: each for name, each in body.items() if name not in READ_ONLY_FIELDS}

    def _index(self, line, reply):
        index = int(reply.headers.get("X-Consul-Index", 0))
        seen = {"has index": index > 0}
        if re.search("[?&](recurse|keys)", line):
            before, body = self._listings.get(line, (0, None))
            self._listings[line] = index, reply.body
            if body != reply.body:
                seen[LISTING_INDEX] = _relation(before, index)
        elif line.startswith("GET kv/") and reply.status == 200 and "raw" not in line:
            seen["index beside ModifyIndex"] = _relation(reply.json()[0]["ModifyIndex"], index)
        return seen

    def _comparable(self, value):
        if isinstance(value, list):
            return [*map(self._comparable, value)]
        if not isinstance(value, dict):
            return f"<s{self._sessions.index(value)}>" if value in self._sessions else value
        fields = {name: self._comparable(each) for name, each in value.items()}
        if index := value.get("ModifyIndex"):
            subject = value.get("Key") or value["ID"]
            fields["ModifyIndex"] = _relation(self._indexes.get(subject, 0), index)
            fields["CreateIndex"] = 0 < value["CreateIndex"] <= index
            self._indexes[subject] = index
        if value.get("What") == "missing session":  # the tests of Consul's client look for it
            return fields
        return fields | {name: bool(value[name]) for name in ("Node", "What") if name in value}


class Comparison:
    """Its methods raise `AssertionError` at a difference."""

    def __init__(self, consul_port, proxy_ports):
        prefix = f"t{next(_prefixes)}/"
        self.sides = Side([consul_port], prefix), Side(proxy_ports, prefix)
        self._lines = []

    def ask(self, line):
        return self.compare(line, [side.send(line) for side in self.sides])

    def block(self, line, wait="10m"):
        """Ask, and then again with the index of the reply. Return the connections."""
        self.ask(line)
        return [
            side.send(f"{line}&wait={wait}&index={side.last.headers['X-Consul-Index']}")
            for side in self.sides
        ]

    def compare(self, line, connections):
        self._lines.append(line[:500])
        theirs, ours = map(Side.receive, self.sides, (line, line), connections, strict=False)
        if LISTING_INDEX in theirs:
            theirs[LISTING_INDEX] = "higher"
        if theirs != ours:
            raise AssertionError(
                "\n".join(self._lines[-8:])
                + "".join(
                    f"\n  {name}: {side.last.body[:500]!r}\n    as {seen!s:.900}"
                    for name, side, seen in zip(
                        ("Consul", "kvhttp"), self.sides, (theirs, ours), strict=True
                    )
                )
            )
        return ours


def operation(verb, key, **fields):
    text = json.dumps({"KV": {"Verb": verb, "Key": key, **fields}})
    return re.sub(r'"Index": "(.*?)"', r'"Index": \1', text)


def txn(*operations):
    return f"PUT txn [{','.join(operations)}]"


KEYS = ("~a", "~ab", "~a/", "~a/b", "~a/b/c", "~a/c-d", "~b")
PREFIXES = ("~", "~a", "~a/", "~a/b", "~b", "~none")
FLAGS = (0, 0, 1, 42, 2**64 - 1)
VERBS = {
    "set": "Value Flags",
    "cas": "Value Flags Index",
    "lock": "Value Flags Session",
    "unlock": "Value Flags Session",
    "get": "",
    "get-tree": "",
    "check-index": "Index",
    "check-session": "Session",
    "check-not-exists": "",
    "delete": "",
    "delete-cas": "Index",
    "delete-tree": "",
}


class Requests:
    """Random requests. No value comes twice: an identical put can raise only our index."""

    def __init__(self, seed):
        self._random = Random(seed)
        self._pick = self._random.choice
        self._sessions = 0

    def take(self, number):
        yield self._create()
        weights = {self._put: 9, self._read: 7, self._txn: 6, self._delete: 2, self._manage: 2}
        for make in self._random.choices([*weights], [*weights.values()], k=number):
            yield make()
        yield "GET kv/~?recurse"

    def _session(self):
        return f"<s{max(0, self._sessions - self._pick((1, 1, 1, 2)))}>"

    def _index(self, key):
        return self._pick((0, UNSEEN_INDEX, *[f"<{key}>"] * 4))

    def _create(self):
        self._sessions += 1
        behavior = self._pick(("release", "delete"))
        return f'PUT session/create {{"Behavior":"{behavior}","TTL":"1h","LockDelay":"0s"}}'

    def _manage(self):
        if self._random.random() < 0.4:
            return self._create()
        forms = ("PUT session/destroy/", "PUT session/renew/", "GET session/info/")
        return self._pick(forms) + self._session()

    def _put(self):
        key, session = self._pick(KEYS), self._session()
        locks = (f"&{verb}={session}" for verb in ("acquire", "acquire", "release"))
        condition = self._pick(("", f"&cas={self._index(key)}", *locks))
        return f"PUT kv/{key}?flags={self._pick(FLAGS)}{condition} {self._random.random()}"

    def _read(self):
        if self._random.random() < 0.5:
            return f"GET kv/{self._pick(KEYS)}{self._pick(('', '?raw', '?consistent', '?stale'))}"
        separated = f"keys&separator={self._pick(('/', '/', '-', 'b/'))}"
        query = self._pick(("recurse", "recurse&stale", "keys", separated))
        return f"GET kv/{self._pick(PREFIXES)}?{query}"

    def _delete(self):
        key = self._pick(KEYS)
        return f"DELETE kv/{key}{self._pick(('', '?recurse', f'?cas={self._index(key)}'))}"

    def _txn(self):
        return txn(*(self._operation() for _ in range(self._pick((1, 2, 2, 3, 4)))))

    def _operation(self):
        verb, key = self._pick((*VERBS, "set", "set", "lock")), self._pick(KEYS)
        fields = {
            "Value": b64encode(self._random.randbytes(6)).decode(),
            "Flags": self._pick(FLAGS),
            "Index": self._index(key),
            "Session": self._session(),
        }
        return operation(verb, key, **{name: fields[name] for name in VERBS[verb].split()})
