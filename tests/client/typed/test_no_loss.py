"""A write that loses nothing is accepted, and what excuses it does not hide a real loss."""

import itertools
import json
import math
import os
import random
import secrets
import struct
import subprocess
import sys
from dataclasses import field, make_dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace
from typing import Annotated
from uuid import UUID, uuid4

from pydantic import (
    AfterValidator,
    Field,
    PlainSerializer,
    RootModel,
    SecretStr,
    create_model,
)
from twisted.trial.unittest import SynchronousTestCase

import tests.properties  # noqa: F401
from kvtwist.client.typed.codecs import Codec
from tests.cluster import MemoryCluster
from tests.seeds import seeds

DAY = date(2030, 1, 1)


def validated(hint, function):
    return Annotated[hint, AfterValidator(function)]


class Clock:
    """It ticks after some readings. By default, it ticks at each."""

    def __init__(self, ticks=None):
        self.ticks, self.readings = ticks, 0

    def now(self, _=None):
        self.readings += 1
        return self.readings if self.ticks is None else sum(self.readings > at for at in self.ticks)

    def fields(self):
        return [
            (validated(int, lambda _: 10**9 + self.now()), 10**9),
            (validated(float, lambda _: 1.9e9 + self.now()), 1.9e9),
            (validated(date, lambda _: DAY + timedelta(self.now())), DAY),
            (Annotated[int, PlainSerializer(lambda _: 10**9 + self.now())], 10**9),
        ]


def distinct(values):
    return list(set(values))


def unit(values):
    length = math.sqrt(sum(each * each for each in values))
    return [each / length for each in values]


def weights(values):
    return [each / sum(values) for each in values]


def centered(values):
    return [each - sum(values) / len(values) for each in values]


def single(number):
    return struct.unpack("f", struct.pack("f", number))[0]


def word(rng):
    return "".join(rng.choices("abcXYZ", k=3))


def pair(rng):
    return word(rng), rng.randrange(9)


def number(rng):
    return rng.random() * 10 ** rng.randint(-3, 3)


IDEMPOTENT = {
    "dates": (date, lambda rng: DAY + timedelta(rng.randrange(99)), distinct),
    "tuples": (tuple[str, int], pair, distinct),
    "floats": (float, number, distinct),
    "rights": (str, word, lambda v: list(set(v) | {"read"})),
    "lowered": (str, word, lambda v: [*{each.lower() for each in v}][::-1]),
    "lists": (list, lambda rng: [*pair(rng)], lambda v: [*map(list, {*map(tuple, v)})]),
    "unit": (float, number, unit),
    "single": (float, number, lambda v: [single(each / single(sum(v))) for each in v]),
    "weights": (float, number, weights),
    "decimals": (Decimal, lambda rng: Decimal(rng.randint(1, 99)), weights),
    "centered": (float, number, centered),
    "centered close": (float, lambda rng: 1000 + rng.randint(1, 5) / 10, centered),
    "centered large": (float, lambda rng: 1e12 * rng.randint(1, 5) / 7, centered),
    "sorted": (float, number, lambda v: sorted(weights(v))),
}


def generated(rng, clock, depth=0):
    """A type whose validators are idempotent or read the clock, and a value of it."""
    kind = rng.choice(["list", "list", "clock"] + ["model", "data", "dict", "many"] * (depth < 2))
    if kind == "clock":
        return rng.choice(clock.fields())
    if kind == "list":
        hint, draw, function = rng.choice([*IDEMPOTENT.values()])
        return validated(list[hint], function), [draw(rng) for _ in range(rng.randint(1, 9))]
    hint, value = generated(rng, clock, depth + 1)
    if kind in ("dict", "many"):
        return (dict[str, hint], {"a": value}) if kind == "dict" else (list[hint], [value, value])
    other_hint, other = generated(rng, clock, depth + 1)
    if kind == "data":
        record = make_dataclass("Data", [("x", hint), ("y", other_hint)])
        return record, record(value, other)
    config = {"alias_generator": rng.choice([None, str.upper]), "validate_by_name": True}
    config["serialize_by_alias"] = rng.random() < 0.5
    record = create_model("Model", x=hint, y=other_hint, __config__=config)
    return record, record(x=value, y=other)


def merged(codec, stored, change):
    old = codec.decode("k", stored)
    return codec.merging_encoder({"k": (stored, old)})({"k": change(old)})["k"]


def put_and_update(hint, value):
    """Count updates beside the value, with and without `keep_unknown`, and return the count."""
    codec = Codec(tuple[hint, int], str)
    stored = codec.encode("k", (value, 0))
    for _ in range(2):
        stored = merged(codec, stored, lambda old: (old[0], old[1] + 1))
        stored = codec.encode("k", codec.decode("k", stored))
    return codec.decode("k", stored)[1]


def refusals(count):
    found = []
    for seed in seeds(count):
        rng = random.Random(seed)
        clock = Clock(rng.choice([None, [rng.randrange(9)], rng.sample(range(30), 5)]))
        try:
            assert put_and_update(*generated(rng, clock)) == 2
        except ValueError as error:
            found.append((seed, str(error)))
    return found


def read(hint, value, **options):
    codec = Codec(hint, str, **options)
    return codec.decode("k", codec.encode("k", value))


def hashed(text):
    return "#" + sha256(text.encode()).hexdigest()


def hashed_once(secret):
    text = secret.get_secret_value()
    return text if text.startswith("#") else hashed(text)


class IdempotentTests(SynchronousTestCase):
    def test_generated_validators(self):
        self.assertEqual(refusals(40), [])

    def test_other_hash_seeds(self):
        for seed in seeds(3)[:3]:
            printed = subprocess.check_output(
                [sys.executable, "-c", f"from {__name__} import refusals; print(refusals(150))"],
                cwd=Path(__file__).resolve().parents[3],
                env={**os.environ, "PYTHONHASHSEED": str((seed + 1) % 2**32)},
                timeout=1800,
            )
            self.assertEqual(printed.strip(), b"[]", f"PYTHONHASHSEED={seed + 1}")

    def test_each_validator(self):
        for (hint, draw, function), seed in itertools.product(IDEMPOTENT.values(), seeds(10)):
            rng = random.Random(seed)
            values = [draw(rng) for _ in range(6)]
            self.assertEqual(put_and_update(validated(list[hint], function), values), 2)

    def test_rounding_near_zero(self):
        for values in (
            [0.1, 0.2, 0.3],
            [0.1, 0.1, 0.1],
            [1000.5, 1000.1, 1000.3],
            [5e12 / 7, 1e12 / 7, 3e12 / 7],
        ):
            self.assertEqual(put_and_update(validated(list[float], centered), values), 2)
        drifting = validated(list[float], lambda v: [v[0], v[1] + 1e-3])
        self.assertRaisesRegex(ValueError, "would change", read, drifting, [1e12, 0.0])

    def test_an_object_that_cannot_be_compared(self):
        class Array:
            __slots__ = ("values",)

            def __init__(self, values):
                self.values = values

        def hint(function):
            array = validated(list[float], lambda values: Array(function(values)))
            return Annotated[array, PlainSerializer(lambda each: each.values)]

        for size in range(1, 9):
            self.assertEqual(put_and_update(hint(unit), Array([1.0, float(size)])), 2)
        with self.assertRaisesRegex(ValueError, "would change"):
            read(hint(lambda values: [values[0] + 1e-9]), Array([1.0]))

    def test_a_slight_update_must_not_be_hidden_by_an_alias(self):
        for hint, old, new in ((list[float], [1.5, 2.5], [2.5, 1.5]), (float, 1.9e9, 1.9e9 + 1)):
            model = create_model("M", at=Clock().fields()[0], x=(hint, Field(alias="X")))
            with self.assertRaisesRegex(ValueError, "the field x would not be read"):
                stored, changed = json.dumps({"X": old, "at": 0}).encode(), model(X=new)
                merged(Codec(model, str), stored, lambda _, to=changed: to)


class ClockTests(SynchronousTestCase):
    def test_a_tick_at_any_reading(self):
        for at, kind in itertools.product(range(20), range(4)):
            for ticks in ([at], [at, at + 1], [at, at + 2], [1, at]):
                self.assertEqual(put_and_update(*Clock(ticks).fields()[kind]), 2)

    def test_put_update_and_enqueue(self):
        cluster = MemoryCluster(1)
        cluster.found()
        kv, result = cluster.client(), cluster.network.result_of
        for hint, make in ((datetime, datetime.now), (UUID, uuid4)):
            stamp = "stamp", hint, field(init=False, default_factory=make)
            note = make_dataclass("Note", [("text", str), stamp])
            for keeps in (False, True):
                notes = kv.typed("n:", note, keep_unknown=keeps)
                result(notes.put("k", note("a")))
                result(notes.update("k", lambda old: type(old)(old.text + "b")))
                self.assertEqual(result(notes.get("k")).text, "ab")
            jobs = kv.queue(hint.__name__).typed(note)
            result(kv.transaction(jobs.enqueue(note("a"))))
            self.assertEqual(result(jobs.count()), 1)

    def test_a_drift_beside_a_clock(self):
        lengths = itertools.count(1)
        for hint, value, function in (
            (int, 0, lambda v: v + 1),
            (float, 1.0, lambda v: v + 1e-9),
            (float, 1e7, lambda v: v + 1e-9),
            (float, 1.0, lambda v: v * 1.01),
            (float, 1e-30, lambda v: v * 1.01),
            (float, 1e-30, lambda v: v / 2),
            (float, 1.0, lambda v: -v),
            (Decimal, Decimal(1), lambda v: v + Decimal("1e-20")),
            (str, "abcd", lambda v: v[1:]),
            (str, "", lambda v: v + str(uuid4())),
            (str, "key", lambda v: "$2b$12$" + hashed(secrets.token_hex() + v)[1:]),
            (str, "a", lambda v: v + "x" * next(lengths)),
            (str, "key", lambda v: f"{secrets.token_hex(8)}:{hashed(v)[1:]}"),
            (str, "key", lambda v: f"{hashed(v)[1:]}:{secrets.token_hex(8)}"),
            (str, "key", lambda v: "{SSHA}" + hashed(secrets.token_hex() + v)[1:]),
            (list[UUID], [], lambda v: [*v, uuid4()]),
            (list[int], [1, 1, 2], lambda v: v[::-1]),
            (list[int], [1], lambda v: list({each + 1 for each in v})),
            (set[float], {1.0}, lambda v: {each + 1e-9 for each in v}),
            (tuple[float, float], (52.5, 13.4), lambda v: v[::-1]),
        ):
            for ticks in (None, [], [1], [2], [3], [4]):
                both = tuple[validated(int, Clock(ticks).now), validated(hint, function)]
                with self.assertRaisesRegex(ValueError, r"the field 1\S* would change each time"):
                    read(both, (0, value))

    def test_a_loss_by_aliases_beside_a_clock(self):
        model = create_model(
            "M",
            at=Clock().fields()[0],
            x=(int, Field(0, serialization_alias="X")),
            __config__={"serialize_by_alias": True},
        )
        self.assertEqual(read(model, model()).x, 0)
        self.assertRaisesRegex(
            ValueError, "aliases would change the field x", read, model, model(x=1)
        )

    def test_a_loss_by_aliases_beside_a_conversion(self):
        model = create_model(
            "M",
            name=(validated(str, str.lower), "A"),
            x=(int, Field(0, serialization_alias="X")),
            __config__={"serialize_by_alias": True},
        )
        self.assertEqual(read(model, model()).name, "a")
        self.assertRaisesRegex(
            ValueError, "aliases would change the field x", read, model, model(x=1)
        )

    def test_random_ids(self):
        for make in (secrets.token_hex, secrets.token_urlsafe, lambda: f"order:{uuid4().hex}"):
            self.assertEqual(put_and_update(validated(str, lambda _, new=make: new()), ""), 2)


class ClassTests(SynchronousTestCase):
    user = create_model("User", name=(str, ""), age=(int, 0), __config__={"from_attributes": True})

    def test_another_class_with_known_fields(self):
        for given in (
            create_model("UserCreate", name=str)(name="a"),
            create_model("User", name=str, __module__="__main__")(name="a"),
            SimpleNamespace(name="a", age=0, _state=object()),
        ):
            self.assertEqual(read(self.user, given), self.user(name="a"))
            self.assertEqual(read(list[self.user | None], [given]), [self.user(name="a")])

    def test_a_dropped_field(self):
        class Row(SimpleNamespace):
            age = property(lambda row: 7)

        for given, name in (
            (create_model("UserCreate", name=str, key=str)(name="a", key="b"), "key"),
            (create_model("Open", __config__={"extra": "allow"})(age=7), "age"),
            (Row(name="a"), "age"),
            (SimpleNamespace(_name="a"), "_name"),
        ):
            self.assertRaisesRegex(
                ValueError, f"field {name} would be lost", read, self.user, given
            )

    def test_members_of_a_union(self):
        cat, dog = (make_dataclass(name, [("name", str)]) for name in ("Cat", "Dog"))
        puppy = make_dataclass("Puppy", [], bases=(dog,))
        namesake = make_dataclass("Cat", [("name", str)])
        namesake.__module__ = "__main__"
        self.assertEqual(read(tuple[cat, cat | dog], (namesake("a"), cat("b")))[0], cat("a"))
        home = create_model("Home", type=cat | dog, others=(list[cat | dog], []))
        for hint, value in (
            (cat | dog, dog("a")),
            (cat | dog, puppy("a")),
            (cat | namesake, namesake("a")),
            (list[cat] | list[dog], [dog("a")]),
            (validated(cat, lambda same: same) | dog | None, dog("a")),
            (home, home(type=dog("a"))),
            (RootModel[cat | dog], RootModel[cat | dog](dog("a"))),
        ):
            self.assertRaisesRegex(ValueError, "another member of the union", read, hint, value)


class SecretTests(SynchronousTestCase):
    def secret(self, serializer):
        return Annotated[SecretStr | None, PlainSerializer(serializer, when_used="json")]

    def test_a_serializer_may_store_a_hash_or_nothing(self):
        for serializer, expected in (
            (hashed_once, SecretStr(hashed("key"))),
            (lambda _: None, None),
            (lambda _: "", SecretStr("")),
        ):
            hint, value = tuple[self.secret(serializer), str], (SecretStr("key"), "*" * 10)
            for checks in (True, False):
                self.assertEqual(read(hint, value, check_round_trip=checks)[0], expected)
            self.assertEqual(put_and_update(hint, value), 2)

    def test_a_lost_secret_beside_a_hashed_one(self):
        for hint, reason in (
            (SecretStr, "mask"),
            (self.secret(lambda _: "***"), "mask"),
            (validated(SecretStr, lambda each: SecretStr(hashed_once(each))), "mask"),
            (self.secret(lambda each: hashed(each.get_secret_value())), "would change"),
            (
                self.secret(lambda each: hashed(f"{uuid4()}{each.get_secret_value()}")),
                "would change",
            ),
        ):
            with self.assertRaisesRegex(ValueError, f"the field 1 .*{reason}"):
                read(tuple[self.secret(hashed_once), hint], (SecretStr("a"), SecretStr("b")))
