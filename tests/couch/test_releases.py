"""The comparison of versions, which has one home. tests/releases/ compares the rows with nodes."""

import ast
import re

import pytest

from couchdiscover.couch import releases
from couchdiscover.couch.releases import Behaviour
from tests.support.manifests.examples import ROOT


@pytest.mark.parametrize(
    ("version", "holds"),
    [
        ("3.5", False),
        ("3.5.1", False),
        ("3.5.2", True),
        ("3.5.2.1", True),
        ("3.5.3-1a2b3c", True),
        ("3.5.4", False),
        ("3.5.10", False),
    ],
)
def test_a_row_holds_from_its_first_release_until_the_one_that_ends_it(version, holds):
    assert Behaviour.DROPS_THE_OLDEST_PURGE.holds_in(version) is holds


@pytest.mark.parametrize("version", [None, "", "latest"])
def test_nothing_is_known_of_a_hidden_version(version):
    assert [row for row in Behaviour if row.holds_in(version)] == []
    assert not releases.is_known(version)
    assert not releases.is_supported(version)
    assert not releases.is_too_old(version)
    assert not releases.is_untested(version)
    assert not releases.has_vulnerabilities(version)
    assert not releases.has_tested_files(version)


def test_a_newer_patch_release_is_untested_but_another_build_is_not():
    series, _, patch = releases.NEWEST.rpartition(".")
    assert releases.is_untested(f"{series}.{int(patch) + 1}")
    for version in (*releases.TESTED, f"{releases.NEWEST}.1", f"{releases.NEWEST}-1a2b3c"):
        assert not releases.is_untested(version)


def test_the_limits_of_the_other_questions():
    versions = ["3.2.3", "3.3.0", "3.4.3", "3.5.2.1", "3.5.3", "3.6.0"]
    assert [*filter(releases.is_too_old, versions)] == versions[:1]
    assert [*filter(releases.is_supported, versions)] == versions[1:]
    assert [*filter(releases.has_vulnerabilities, versions)] == versions[:4]
    assert [*filter(releases.has_tested_files, versions)] == ["3.3.0", "3.5.2.1", "3.5.3"]


def is_release(node):
    """Whether an expression is a literal such as "3.5" or (3, 5)."""
    if isinstance(node, ast.Tuple):
        return re.fullmatch(r"\([34], \d(, \d+)?\)", ast.unparse(node)) is not None
    is_text = isinstance(node, ast.Constant) and isinstance(node.value, str)
    return is_text and re.fullmatch(r"[34](\.\d+){1,2}\.?", node.value) is not None


def takes_a_version_apart(node):
    """Whether an expression orders, slices or splits something that is called version."""
    match node:
        case ast.Compare(ops=[ast.Lt() | ast.LtE() | ast.Gt() | ast.GtE(), *_]):
            operands = [node.left, *node.comparators]
        case ast.Subscript() | ast.Attribute(attr="split" | "partition" | "startswith"):
            operands = [node.value]
        case _:
            return False
    return any(ast.unparse(operand).rpartition(".")[2] == "version" for operand in operands)


def comparisons_in(source):
    nodes = ast.walk(ast.parse(source))
    return [ast.unparse(node) for node in nodes if is_release(node) or takes_a_version_apart(node)]


@pytest.mark.parametrize(
    "source", ["FIRST = (3, 4)", "tag == '3.5.2'", "node.version >= first", "version.split('.')"]
)
def test_the_search_finds_a_comparison(source):
    assert comparisons_in(source)


@pytest.mark.parametrize(
    "folder", sorted({path.parent.name for path in ROOT.glob("couchdiscover/**/*.py")})
)
def test_no_other_module_compares_versions(folder):
    paths = [path for path in ROOT.glob("couchdiscover/**/*.py") if path.parent.name == folder]
    found = {path.name: comparisons_in(path.read_text()) for path in paths}
    assert {name for name in found if found[name]} <= {"releases.py"}, found


def test_each_row_that_a_comment_cites_exists():
    paths = [*ROOT.glob("couchdiscover/**/*.py"), *ROOT.glob("tests/support/**/*.py")]
    cited = {name for path in paths for name in re.findall(r"`Behaviour\.(\w+)", path.read_text())}
    assert cited
    assert cited <= Behaviour.__members__.keys()
