"""A write is refused, or its value survives any number of updates."""

import json
import math
import secrets
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace
from typing import Annotated, Any, Generic, TypeVar
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pydantic
from hypothesis import event, given
from hypothesis import strategies as st
from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    HttpUrl,
    Json,
    PlainSerializer,
    Secret,
    SecretBytes,
    SecretStr,
    computed_field,
    create_model,
)
from twisted.trial.unittest import SynchronousTestCase

import tests.properties  # noqa: F401
from kvtwist.client.typed.codecs import Codec

T = TypeVar("T")
Hashed = Annotated[str, AfterValidator(lambda text: sha256(text.encode()).hexdigest())]
Lowered = Annotated[str, AfterValidator(str.lower)]
Revealed = Annotated[SecretStr, PlainSerializer(SecretStr.get_secret_value, when_used="json")]
Salted = Annotated[
    str,
    PlainSerializer(lambda text: f"{secrets.token_hex(4)}${text}"),
    BeforeValidator(lambda text: text.rpartition("$")[2]),
]


class Token(Secret[str]):
    def _display(self):
        return "tok_****"


@dataclass
class Price:
    cents: int

    def __post_init__(self):
        self.cents *= 100


@dataclass
class Row:
    id: int
    price: Price = field(compare=False)


@dataclass
class Customer:
    name: str
    credit: int = 0


@dataclass
class Member(Customer):
    since: int = 0


@dataclass
class Product:
    name: str
    credit: int = 5


@dataclass(frozen=True)
class Point:
    x: int
    note: str | None = None


class Settings(BaseModel):
    is_open: bool = True


class Article(BaseModel):
    title: str


class Page(BaseModel, Generic[T]):
    items: list[T]


class Color(Enum):
    RED = "red"


class Unvalidated(BaseModel):
    discount: Decimal = 0
    tags: set[str] = []
    home: HttpUrl = "https://example.org/"
    folder: Path = "."
    color: Color = "red"
    name: str = ""


class Person(BaseModel):
    first_name: str = Field(alias="firstName")

    @cached_property
    def initial(self):
        return self.first_name[0]


class Scores(BaseModel):
    scores: list[int]

    @computed_field
    def mean(self) -> float:
        return sum(self.scores) / len(self.scores)

    @computed_field
    def token(self) -> SecretStr:
        return SecretStr(str(uuid4()))


@dataclass
class Folder:
    children: list[Folder]
    tags: set[int] = field(default_factory=set)
    parent: Annotated[Any, Field(exclude=True)] = None

    def __post_init__(self):
        for child in self.children:
            child.parent = self


class Bag:
    def __init__(self, items):
        self.items = items


def model(hint, default=..., **config):
    return create_model("Model", x=(hint, default), __config__=ConfigDict(**config))


def codec(value_type, **options):
    return Codec(value_type, lambda key: f"<{key}>", **options)


def of(value_type, value):
    return value_type, value_type(x=value)


class RoundTripTests(SynchronousTestCase):
    def assert_refused(self, reason, *cases, **options):
        for value_type, value in cases:
            with self.assertRaisesRegex(ValueError, f"<k> cannot be stored: .*{reason}"):
                codec(value_type, **options).encode("k", value)

    def read(self, value_type, value, **options):
        made = codec(value_type, **options)
        return made.decode("k", made.encode("k", value))

    def test_values_that_keep_changing(self):
        self.assert_refused(
            "the field x would change each time.*check_round_trip=False",
            of(model(bytes, ser_json_bytes="base64"), b"\xff\xaaU\x01"),
            of(model(bytes, ser_json_bytes="hex"), b"\xff"),
            of(model(bytes, val_json_bytes="hex"), b"a0"),
            of(model(Hashed), "password"),
        )
        self.assert_refused("the field cents would change", (Price, Price(5)))
        self.assert_refused("the field 0.price.cents would", (list[Row], [Row(1, Price(5))]))
        self.assert_refused("the value would change", ((str, lambda text: int(text) + 1), 1))

    def test_wrong_classes(self):
        self.assert_refused("has the class Article, not Settings", (Settings, Article(title="t")))
        self.assert_refused("class Member.* since would be lost", (Product, Member("fig")))
        self.assert_refused(
            "the field a.0 has the class Member", (dict[str, list[Product]], {"a": [Member("")]})
        )
        self.assert_refused("the value has the class Product", (Customer | Product, Product("fig")))

    def test_an_object_of_a_plain_class(self):
        self.assert_refused(
            "has the class (Bag|SimpleNamespace), not Settings",
            (Settings, Bag([1])),
            (list[Settings], [Settings(), SimpleNamespace(title="t")]),
        )

    def test_elements_of_several_classes_may_move(self):
        by_text = Annotated[list[Customer | Point], AfterValidator(lambda x: sorted(x, key=repr))]
        read = self.read(by_text, [Point(1), Customer("a")])
        self.assertEqual(read, [Customer("a"), Point(1)])
        self.assert_refused(
            "the field [01] has the class (Product|Member)",
            (list[Customer | Product], [Customer("b"), Product("a")]),
            (tuple[Customer, Product], (Product("a"), Member("b"))),
        )

    def test_a_validator_that_removes_duplicates(self):
        """7 and 15 collide in a set, so they change places at each read."""
        made = codec(Annotated[list[int], AfterValidator(lambda each: list(set(each)))])
        stored = made.encode("k", [7, 15, 7])
        old = made.decode("k", stored)
        stored = made.merging_encoder({"k": (stored, old)})({"k": old})["k"]
        self.assertCountEqual(made.decode("k", stored), [7, 15])
        reversing = Annotated[list[int], AfterValidator(lambda each: each[::-1])]
        self.assert_refused("would change each time", (reversing, [2, 1, 3]))

    def test_attributes_that_are_not_stored(self):
        person = Person(firstName="alice")
        self.assertEqual(person.initial, "a")
        self.assertEqual(self.read(Person, person), person)
        for scores in (Scores(scores=[]), Scores(scores=[1])):
            self.assertEqual(self.read(Scores, scores), scores)
        folder = self.read(Folder, Folder([Folder([])], {7, 15}))
        self.assertIs(folder.children[0].parent, folder)

    def test_lost_parts(self):
        """The keyword does not turn these checks off."""
        for options in ({}, {"check_round_trip": False}):
            self.assert_refused(
                "the field x(.0)? is a .* mask",
                of(model(Token), "tok_12345"),
                of(model(SecretBytes), b"key"),
                of(model(Secret[int]), 7),
                of(model(list[Any]), [SecretStr("key")]),
                **options,
            )
            self.assert_refused(
                "JSON has no inf, so the field x.* would be lost",
                of(model(Json[Any]), "[Infinity]"),
                of(model(float), math.inf),
                of(model(float | None), math.inf),
                **options,
            )
        self.assert_refused("both become the field 1", (dict, {1: "a", "1": "b"}))

    def test_the_keyword(self):
        self.assertEqual(self.read(Price, Price(5), check_round_trip=False).cents, 50_000)
        self.assertEqual(
            self.read(Customer | Product, Product("a"), check_round_trip=False), Customer("a", 5)
        )
        self.assertRaises(TypeError, codec, Price, check_round_trip="no")

    def test_stable_conversions(self):
        berlin = ZoneInfo("Europe/Berlin")
        moment = datetime(2027, 3, 27, 9, tzinfo=berlin)
        hidden = model(SecretStr | None, Field(None, exclude=True))
        for value_type, value, expected in (
            (dict[str, Any], {"a": Decimal("1.10")}, {"a": "1.10"}),
            (dict[str, Any], {"a": Customer("b")}, {"a": {"name": "b", "credit": 0}}),
            (dict, {1: (2,)}, {"1": [2]}),
            (str | Decimal, Decimal(1), "1"),
            (list[Lowered], ["Alice"], ["alice"]),
            (Customer, Member("a", 1, 2020), Customer("a", 1)),
            (datetime, moment, moment),
            (time, time(9, 30, tzinfo=berlin), time(9, 30)),
            (hidden, hidden(x="key"), hidden()),
            (Page[int], Page(items=[1]), Page[int](items=[1])),
        ):
            self.assertEqual(self.read(value_type, value), expected)

    def test_ordinary_values(self):
        pair = create_model(
            "Pair", x=float, y=(int | None, None), __config__={"ser_json_inf_nan": "strings"}
        )
        both_ways = model(bytes, ser_json_bytes="base64", val_json_bytes="base64")
        for value_type, value in (
            of(pair, math.inf),
            of(both_ways, b"\xff"),
            of(model(Revealed), "key"),
            of(model(Salted), "text"),
            (set[int], {*range(0, 4000, 32)} - {*range(0, 4000, 64)}),
            (frozenset[Point], frozenset({Point(1), Point(9)})),
        ):
            self.assertEqual(self.read(value_type, value), value)

    def test_defaults_of_another_type(self):
        read = self.read(Unvalidated, Unvalidated())
        self.assertEqual((read.discount, read.tags, read.color), (Decimal(0), set(), Color.RED))
        self.assert_refused(
            "Expected `str` for 'name', not `int`",
            (Unvalidated, Unvalidated.model_construct(name=1)),
        )

    def test_functions(self):
        """They need neither equal texts, nor objects that can be compared or written again."""
        nonce = (
            lambda bag: json.dumps([str(uuid4()), bag.items]),
            lambda text: Bag(json.loads(text)[1]),
        )
        self.assertEqual(self.read(nonce, Bag([1])).items, [1])
        self.assertEqual(self.read((json.dumps, Bag), [1]).items, b"[1]")


TEXTS = st.text("aZ é$", max_size=3)
LEAVES = [
    (int, st.integers()),
    (float, st.floats()),
    (str, TEXTS),
    (bytes, st.binary(max_size=4)),
    (Decimal, st.decimals(allow_nan=False, allow_infinity=False)),
    (date, st.dates()),
    (datetime, st.datetimes(timezones=st.sampled_from([None, UTC]))),
    (timedelta, st.timedeltas(timedelta(days=-9), timedelta(days=9))),
    (UUID, st.uuids()),
    (Color, st.just(Color.RED)),
    (Hashed, TEXTS),
    (Lowered, TEXTS),
    (Salted, TEXTS),
    (Price, st.integers(0, 2).map(Price)),
    (SecretStr, st.just(SecretStr("hunter2"))),
    (Revealed, st.just(SecretStr("hunter2"))),
    (Token, st.just(Token("hunter2"))),
    (Any, st.sampled_from([Decimal("1.0"), (1,), b"\xc3\xa9", math.inf, SecretStr("hunter2")])),
    (set[int], st.sets(st.integers(0, 99))),
]
CONFIGS = st.fixed_dictionaries(
    {},
    optional={
        "ser_json_bytes": st.sampled_from(["utf8", "base64", "hex"]),
        "val_json_bytes": st.sampled_from(["utf8", "base64", "hex"]),
        "ser_json_inf_nan": st.sampled_from(["null", "constants", "strings"]),
        "ser_json_timedelta": st.sampled_from(["iso8601", "float"]),
        "str_to_upper": st.booleans(),
        "str_strip_whitespace": st.booleans(),
        "use_enum_values": st.booleans(),
        "extra": st.sampled_from(["ignore", "allow", "forbid"]),
        "alias_generator": st.just(str.upper),
        "serialize_by_alias": st.booleans(),
    },
)


@st.composite
def typed_values(draw, depth=0):
    """A type, and a value of it."""
    kinds = ["model", "dataclass", "list", "dict", "optional"]
    kind = draw(st.sampled_from(kinds[:2] if depth == 0 else ["leaf"] * 5 + kinds * (depth < 3)))
    if kind == "leaf":
        hint, values = draw(st.sampled_from(LEAVES))
        return hint, draw(values)
    hint, value = draw(typed_values(depth + 1))
    if kind in kinds[2:]:
        made = {"list": (list[hint], [value]), "dict": (dict[str, hint], {"key": value})}
        return made.get(kind, (hint | None, value))
    other_hint, other = draw(typed_values(depth + 1))
    config = ConfigDict(**draw(CONFIGS))
    if kind == "model":
        record = create_model("Model", x=(hint, ...), y=(other_hint, ...), __config__=config)
        return record, record.model_construct(x=value, y=other)
    record = pydantic.with_config(config)(make_dataclass("Data", [("x", hint), ("y", other_hint)]))
    return record, record(value, other)


def leaves(value):
    """All that a program can see in an object, without the help of pydantic or of the check."""
    if hasattr(value, "get_secret_value"):
        return [("secret", value.get_secret_value().lower())]
    if isinstance(value, BaseModel) or hasattr(value, "__dataclass_fields__"):
        value = vars(value)
    if isinstance(value, dict | list):
        parts = value.values() if isinstance(value, dict) else value
        return [leaf for each in parts for leaf in leaves(each)]
    is_special = isinstance(value, float) and not math.isfinite(value)
    return [("special", str(value)) if is_special else ("plain", value)]


class PropertyTests(SynchronousTestCase):
    @given(typed_values(), st.booleans())
    def test_refused_or_stable(self, typed, keeps_unknown):
        value_type, value = typed
        made = codec(value_type)
        try:
            stored = made.encode("k", value)
        except ValueError:
            event("refused")
            return
        event("stored")
        first = leaves(made.decode("k", stored))
        for written, read in zip(leaves(value), first, strict=False):
            if written[0] != "plain":
                self.assertIn(str(read[1]).lower(), (written[1], "infinity", "-infinity"))
        for _ in range(4):
            old = made.decode("k", stored)
            if keeps_unknown:
                stored = made.merging_encoder({"k": (stored, old)})({"k": old})["k"]
            else:
                stored = made.encode("k", old)
            self.assertEqual(leaves(made.decode("k", stored)), first)
