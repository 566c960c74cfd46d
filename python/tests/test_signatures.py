"""Tests that the API compatibility check allows additions and reports breaking changes."""

from __future__ import annotations

import pytest
from signatures import broken


@pytest.mark.parametrize("released, today", [
    ("def f(a, b=1)", "def f(a, b=1, c=None, *, d=2)"),
    ("def f(a)", "def f(a=None)"),
    ("def f(a, /)", "def f(b)"),
    ("def f(*, a=1, b=2)", "def f(b=2, *, a=1)"),
    ("def f(*a, **b)", "def f(*c, d=1, **e)"),
    ("read-only attribute A.b", "attribute A.b"),
])
def test_a_compatible_change_passes(released: str, today: str) -> None:
    assert not list(broken([released], [today, "class New"]))


@pytest.mark.parametrize("released, today", [
    ("def f(a)", "def g(a)"),
    ("def f(a)", "def f(b)"),
    ("def f(a)", "def f(a, b)"),
    ("def f(a)", "def f(a, *, b)"),
    ("def f(a)", "def f(a, /)"),
    ("def f(a)", "def f(*, a)"),
    ("def f(a)", "async def f(a)"),
    ("def f(a, b)", "def f(b, a)"),
    ("def f(a=1)", "def f(a)"),
    ("def f(a=1)", "def f(a=2)"),
    ("def f(a=1)", "def f(b=0, a=1)"),
    ("def f(*, a=1)", "def f(*, b=1)"),
    ("def f(*a)", "def f(b=1, *a)"),
    ("static def A.f(a)", "def A.f(a)"),
    ("attribute A.b", "read-only attribute A.b"),
    ("fields A: b", "fields A: b, c"),
])
def test_a_breaking_change_is_reported(released: str, today: str) -> None:
    assert len(list(broken([released], [today]))) == 1
