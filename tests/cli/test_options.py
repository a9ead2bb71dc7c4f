"""Guards against misread options, and against errors that do not identify the invalid option.

The tests cover the command line and environment variables, including variables that are meant for
another program. ``test_process.py`` has the invalid options.
"""

import os
from unittest.mock import patch

import pytest
import trustme
import typer
from msgspec.structs import replace

from couchdiscover.cli import command, parsers
from couchdiscover.cli.main import exit_code, read_outputs
from couchdiscover.cli.options import Format
from couchdiscover.net.runtime import Runtime
from couchdiscover.settings import Scheme, Settings
from tests.support.manifests.examples import ROOT
from tests.support.pages.blocks import block_of
from tests.support.running.runs import fork_server, run


@pytest.fixture
def parse(monkeypatch):
    """Returns the settings for a command line, without running the command."""
    found = list[Settings]()
    monkeypatch.setattr(
        command, "run_command", lambda _name, _work, settings, **_: found.append(settings)
    )

    def parse_words(*words, **variables):
        with patch.dict(os.environ, variables, clear=True):
            assert exit_code(words, Runtime()) == 0
        return replace(found.pop(), environment={})

    return parse_words


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        *(("90", 90), ("90s", 90), (" 5m ", 300), ("1.5h", 5400), ("250ms", 0.25), ("0", 0)),
        *(("5m0s", 300), ("1h30m", 5400), ("1m30.5s", 90.5), (".5h", 1800), ("0s", 0)),
        *dict.fromkeys(
            ["", "m", "-1", "5 m", "5d", "1h30", "1e3", "nan", "\u0665", "999999h"]
        ).items(),
    ],
)
def test_a_duration_is_converted_to_seconds_or_rejected(text, seconds):
    if seconds is not None:
        assert parsers.duration(text) == seconds
    else:
        with pytest.raises(typer.BadParameter, match="Use a duration"):
            parsers.duration(text)


def test_missing_and_empty_options_use_the_defaults(parse):
    """So does COUCHDISCOVER_PORT if Kubernetes has set it for a Service called couchdiscover."""
    empty = {f"COUCHDISCOVER_{name}": "" for name in ("STATEFULSET", "TIMEOUT", "CA_FILE", "SCOPE")}
    assert parse("run", "--size=", **empty, COUCHDISCOVER_PORT="tcp://10.96.0.7:80") == Settings()
    assert "secret" not in repr(Settings(environment={"A": "secret"}))


def test_values_get_their_types(parse):
    settings = parse(
        "--scheme=HTTPS",
        "--timeout=0",
        "--ensure-db=b,_users",
        "--ensure-db=a,b",
        COUCHDB_CLUSTER_SIZE="4",
    )
    assert settings == Settings(scheme=Scheme.HTTPS, timeout=0, extra_databases=("b", "a"), size=4)
    assert parse("rebalance", "--tolerance=25%").tolerance == 0.25
    assert parse("drain", "--pod=a-0,a-1").pods == ("a-0", "a-1")
    former = parse("adopt", COUCHDISCOVER_FORMER_NAME="c@x=a-0, c@y=a-1").pods_by_former_name
    assert former == {"c@x": "a-0", "c@y": "a-1"}


def test_the_ca_file_is_used_unless_verification_is_skipped(parse, tmp_path):
    path = str(tmp_path / "ca.pem")
    trustme.CA().cert_pem.write_to_path(path)
    assert parse("--ca-file", path).verify == path
    assert parse("--ca-file", path, "--insecure-skip-tls-verify").verify is False


@pytest.mark.parametrize(("level", "has_info"), [("trace", True), ("warning", False)])
def test_log_level_may_be_meant_for_another_program(make_sandbox, level, has_info):
    ended = run(make_sandbox(1), COUCHDISCOVER_LOG_LEVEL="", LOG_LEVEL=level).expect(0)
    assert (" INFO " in ended.err) == has_info


@pytest.mark.parametrize(
    ("words", "as_json"),
    [
        ("run --no-such -o json", True),
        ("run -ojson --no-such=x", True),
        ("chekc --output JSON extra", True),
        ("run -o yaml --no-such", False),
        ("run --statefulset -o json", False),  # -o is the name of the StatefulSet
    ],
)
def test_the_output_format_in_an_invalid_command_line(words, as_json):
    assert (read_outputs(words.split()).result_format is Format.JSON) == as_json


def test_status_is_another_name_for_check(make_sandbox):
    sandbox = make_sandbox(2)
    status, check = (run(sandbox, name, "--for=serving").expect(3) for name in ("status", "check"))
    assert status.json | {"elapsed_seconds": 0} == check.json | {"elapsed_seconds": 0}
    assert "status" in fork_server()("--help", environment={}).out


@pytest.mark.parametrize(
    "kind", ["sts", "statefulset", "StatefulSets", "statefulset.apps", "STS.v1.apps"]
)
def test_a_statefulset_can_be_named_as_with_kubectl(parse, kind):
    assert parse("check", "-s", f"{kind}/couchdb").statefulset == "couchdb"


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ("check -s deploy/couchdb", "Only a StatefulSet is supported"),
        ("check -s sts.apps.kruise.io/couchdb", "Only a StatefulSet is supported"),
        ("check -s sts/", "Use a Kubernetes name"),
        ("check -s sts/a/b", "Use a Kubernetes name"),
        ("scale 5", "`couchdiscover scale --replicas 5`"),
        ("scale --context hunter2 5", "`couchdiscover scale --replicas 5`"),
        ("demo lost-volume -n hunter2", "`couchdiscover demo --scenario lost-volume`"),
    ],
)
def test_a_wrong_command_line_gets_the_right_one(words, advice):
    ended = fork_server()(*words.split(), environment={}).expect(2)
    assert advice in ended.err
    assert "hunter2" not in ended.out + ended.err


@pytest.mark.runs("docs/reference/options.md", "couchdiscover check")
def test_the_example_of_the_page_finds_its_statefulset(make_sandbox):
    _, *words = block_of(ROOT / "docs/reference/options.md", "couchdiscover check").split()
    sandbox = make_sandbox(3, namespace="db")
    run(sandbox).expect(0)
    assert run(sandbox, *words).expect(0).json["namespace"] == "db"
