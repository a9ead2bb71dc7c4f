"""Guards against secrets in the output, and against masking too much.

A secret must be masked in every encoding, while a known name that merely contains it, such as a
pod's name, stays readable.
"""

import base64
import json
from collections.abc import Callable
from urllib.parse import quote, quote_plus

import pytest
from hypothesis import given
from hypothesis import strategies as st

from couchdiscover.output.redaction import MASK, Redactor

FORMS: list[Callable[[str], str]] = [
    str,
    str.strip,
    lambda s: quote(s, safe=""),
    quote_plus,
    json.dumps,
    lambda s: json.dumps(s, ensure_ascii=False),
    repr,
    lambda s: repr(s.encode()),
    lambda s: base64.b64encode(s.encode()).decode(),
    lambda s: base64.urlsafe_b64encode(s.encode()).decode().rstrip("="),
]
TEXT = st.characters(codec="utf-8", exclude_characters="*")  # of which masks consist


@given(
    st.text(TEXT, min_size=3, max_size=20).filter(lambda secret: len(secret.strip()) > 2),
    st.sampled_from(FORMS),
    st.text(max_size=20),
)
def test_secrets_are_masked_in_every_encoding(secret, form, around):
    redactor = Redactor()
    redactor.hide("hunter", secret, "")
    cleaned = redactor.clean(around + form(secret) + around)
    assert secret not in cleaned
    assert form(secret) not in cleaned


NAMES = ("couchdb-0", "couchdb", "couchdb@couchdb-0.couchdb.db.svc", "10.0.0.4:5984", "my.couch")


@pytest.mark.parametrize(
    ("secret", "text", "cleaned"),
    [
        ("couchdb", "{couchdb-0, couchdb-1}", "{couchdb-0, ***-1}"),
        ("couchdb", "/couchdb@couchdb-0.couchdb.db.svc/", "/couchdb@couchdb-0.couchdb.db.svc/"),
        ("couchdb", "xcouchdb-0 couchdb-01 couchdb-0.x", "x***-0 ***-01 ***-0.x"),
        ("couchdb-0", "couchdb-0 is down", "*** is down"),
        ("couch", "my.couch and couch and my.couches", "my.couch and *** and my.***es"),
        ("is", "what is too short", "what is too short"),
        ("hunter\udcff", "hunter%FF", "***"),  # a variable that is not UTF-8
    ],
)
def test_names_that_contain_a_secret_are_not_masked(secret, text, cleaned):
    redactor = Redactor(lambda: NAMES)
    redactor.hide(secret)
    assert redactor.clean(text) == cleaned


def test_secrets_in_the_environment():
    redactor = Redactor()
    variables = {"A_PASSWORD": "hunter2000", "COOKIE": "hunter", "PASSWORD_FILE": "/etc/pw"}
    redactor.hide_environment(variables)
    assert redactor.clean("hunter2000 hunter /etc/pw") == f"{MASK} {MASK} /etc/pw"
