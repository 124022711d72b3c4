"""Objects are stored as plain JSON, and nothing is stored that would come back damaged."""

import json
import pickle
import sys
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from math import nan
from typing import Annotated, NotRequired, TypedDict
from unittest import mock

from pydantic import BaseModel, Field, SecretStr
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client.typed.codecs import Codec
from kvtwist.errors import InvalidValue


@dataclass
class Order:
    net: Decimal
    at: datetime


class Limit(TypedDict, total=False):
    rate: int


class Plan(TypedDict):
    limits: list[Limit] | None
    spare: NotRequired[Limit]


class Account(BaseModel):
    user_name: str = Field("", alias="userName")
    password: SecretStr | None = None


class Document(BaseModel):
    id: int = Field(alias="_id")
    public_id: int = Field(alias="id")


class Renamed(BaseModel):
    id: int = Field(validation_alias="_id")
    public_id: int = Field(validation_alias="id")


class Counter(BaseModel, serialize_by_alias=True):
    page_views: int = Field(0, serialization_alias="pageViews")


@dataclass
class Unfinished:
    part: Missing  # noqa: F821


def codec(value_type):
    return Codec(value_type, lambda key: f"<{key}>")


class CodecTests(SynchronousTestCase):
    def test_round_trips(self):
        order = Order(Decimal("1.10"), datetime(2030, 1, 2, tzinfo=UTC))
        for value_type, value, text in (
            (Order, order, '{"net":"1.10","at":"2030-01-02T00:00:00Z"}'),
            (Plan, {"limits": [{}, {"rate": 1}]}, '{"limits":[{},{"rate":1}]}'),
            (Account, Account(userName="é"), '{"user_name":"é","password":null}'),
            (list[int], [2**70], f"[{2**70}]"),
            (str | None, "007", '"007"'),
            (str, "**********", '"**********"'),
            ((json.dumps, json.loads), [1], "[1]"),
        ):
            self.assertEqual(codec(value_type).encode("k", value), text.encode())
            self.assertEqual(codec(value_type).decode("k", text.encode()), value)

    def test_values_that_cannot_be_stored(self):
        for value_type, value, reason in (
            (Account, {"rate": 1}, "Expected `Account`, not `dict`"),
            (list[int], ["1"], "Expected `int`, not `str`"),
            (Plan, {}, "limits: Field required"),
            (Annotated[int, Field(gt=0)], 0, "greater than 0"),
            (list[float | None], [nan], "JSON has no nan"),
            (Account, Account(password="x"), "asterisks"),
            (Document, Document(_id=1, id=2), "aliases"),
            (Renamed, Renamed(_id=1, id=2), "aliases"),
            (list[Counter], [Counter(page_views=4)], "aliases"),
            ((pickle.dumps, pickle.loads), 1, "not JSON"),
            ((json.dumps, json.loads), nan, "JSON has no NaN"),
            ((dict, json.loads), {}, "JSON text, not dict"),
        ):
            with self.assertRaisesRegex(ValueError, f"<k> cannot be stored: .*{reason}"):
                codec(value_type).encode("k", value)

    def test_an_invalid_value_names_its_key_and_is_not_quoted(self):
        for stored in (b"", b"\xffsecret", b"secret", b'{"rate":"secret"}', b"[" * 10_000):
            error = self.assertRaises(InvalidValue, codec(Limit).decode, "k", stored)
            self.assertRegex(str(error), r"\A<k> is invalid: .{10,300}\Z")
            self.assertNotIn("secret", str(error))
            copied = pickle.loads(pickle.dumps(error))
            self.assertEqual((copied.key, copied.value), ("k", stored))

    def test_unusable_types(self):
        for value_type in (None, "Order", Account(), json.dumps, (str,), (1, 2), Codec, Unfinished):
            self.assertRaises(TypeError, codec, value_type)

    def test_without_pydantic(self):
        with mock.patch.dict(sys.modules, pydantic=None):
            sys.modules.pop("kvtwist.client.typed.pydantic_json", None)
            self.assertRaisesRegex(ImportError, r"kvtwist\[typed\]", codec, int)
            self.assertEqual(codec((str, int)).encode("k", 7), b"7")
