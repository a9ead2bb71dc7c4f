"""Guards against commands in our pages that put a secret into the arguments of a program.

Every user of a machine can read those arguments in the process list. So a secret may only be
assigned to a variable, passed on the standard input with ``<<<``, or given to something that runs
inside the shell: ``printf``, or the pages' functions ``curl_as`` and ``curl_at``.
"""

import base64
import re
import shutil
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread
from urllib.parse import quote

import pytest

from tests.support.manifests.examples import ROOT
from tests.support.pages.markdown import code, shell_blocks
from tests.support.pages.shell import Shell

SOURCES = ["README.md", "docs/**/*.md", "examples/**/*.*", "charts/*/README.md"]
SOURCES += ["charts/*/templates/NOTES.txt", "charts/*/templates/_notes.tpl"]
FILES = sorted(path for pattern in SOURCES for path in ROOT.glob(pattern))

STRING = r"""(?:'[^']*'|"(?:\\.|[^"\\])*")"""
SAFE = re.compile(
    rf"""
      <<<{STRING}
    | \bprintf\ (?:%s|{STRING})(?:\ {STRING})+
    | \bcurl_a[st]\ {STRING}
    | \$\(get\ [^)]*\)                  # a function of the example's readiness probe
    | (?:^|[|&;])(?:\s*\w+=(?:\$\(openssl[^)]*\)|\$\w+|"[^"(]*"))+  # assignments
    | \$\{{ADMIN%%:\*\}}                # only the user's name
    | (?:Secret:\ |get\ secret\ ")\$\{{?secret\b  # the name of a Kubernetes Secret
    | \{{\{{.*?\}}\}}                   # a template of Helm
    """,
    re.VERBOSE | re.MULTILINE,
)
SAME_COMMAND = r"[^\n|&;]*"
EXPOSED = re.compile(
    rf"""
      \$\{{?\w*(?i:password|secret|cookie|hash|login|admin|former|stored)\w*
    | \$\{{?(?:FROM|TO|SERVER)\b        # addresses that include a password
    | \$\((?:openssl\ rand\ (?!-hex\ 16)|kubectl\ get\ secret\ [^)]*\)")  # 16 bytes are a UUID
    | \bcurl\b{SAME_COMMAND}\ (?:-\w*u|--user)[ =]?(?!"\$USER_NAME")\S*[:$]
    | \ \S*://[^\s/]*:[^\s/]*@
    | /(?:admins/|secret\b){SAME_COMMAND}\ (?:-d|--data\S*|--json)\ (?!@)
    | \ (?:-d|--data\S*|--json)\ {SAME_COMMAND}password
    | \bsecret\ {SAME_COMMAND}\ (?:--from-literal|-p|--patch)[ =]
    | --set\S*\ \S*(?:[Pp]assword|AuthSecret|auth\.secret|[Cc]ookie|admins\.\w+)=(?!null)
    """,
    re.VERBOSE,
)


def exposed_secrets(commands):
    """Returns what looks like a secret in an argument, by a variable's name or by an option."""
    return EXPOSED.findall(SAFE.sub("_", commands.replace("\\\n", " ")))


def commands_of(path):
    """Returns a page's shell blocks and the commands in its sentences, or another file's text."""
    text = path.read_text()
    if path.suffix != ".md":
        return [text]
    return shell_blocks(text) + [span for span in code(text) if " " in span]


def test_no_command_has_a_secret_in_its_arguments():
    found = [
        f"{path.relative_to(ROOT)}: {secret}"
        for path in FILES
        for commands in commands_of(path)
        for secret in exposed_secrets(commands)
    ]
    assert found == []


@pytest.mark.parametrize(
    "command",
    [
        'curl -fsS \\\n  --user "$user" localhost',
        "curl -su admin:abc localhost",
        "curl http://admin:abc@localhost",
        'names=$(curl "${FROM:?}/_all_dbs")',
        'curl -H "Authorization: Basic $login" localhost',
        """curl_as "$ADMIN" -X PUT localhost/_node/_local/_config/admins/ann -d '"abc"'""",
        """curl localhost/_session -d '{"name": "ann", "password": "abc"}'""",
        'curl_at "$TO/_replicate" -d "$FROM"',
        """kubectl exec a -- sh -c 'curl -u "$COUCHDB_USER:$COUCHDB_PASSWORD" localhost'""",
        "kubectl exec a -- env new=$password sh",
        "kubectl create secret generic a --from-literal=b=abc",
        "kubectl patch secret a -p '{}'",
        'jq --arg new "$(openssl rand -hex 24)" .',
        'helm upgrade db chart --set-json "a=$hash"',
        "helm upgrade db chart --set adminPassword=abc",
    ],
)
def test_a_planted_secret_is_found(command):
    assert exposed_secrets(command)


def definition_of(function):
    """Returns a function of the pages. Raises ValueError if its copies differ."""
    pattern = re.compile(rf"^{function}\(\) \((?: .*|\n(?: .*\n)+\))$", re.MULTILINE)
    blocks = (block for path in FILES for block in commands_of(path))
    (definition,) = {found for block in blocks for found in pattern.findall(block)}
    return str(definition)


class EchoLogin(BaseHTTPRequestHandler):
    """Responds with the name and the password that it has received."""

    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(base64.b64decode(self.headers["Authorization"].removeprefix("Basic ")))


@pytest.fixture
def address():
    with HTTPServer(("127.0.0.1", 0), EchoLogin) as server:
        Thread(target=server.serve_forever, args=[0.01]).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.mark.usefixtures("each_shell")
@pytest.mark.parametrize("call", ['curl_as "$LOGIN" "$ADDRESS"', 'curl_at "$URL"'])
def test_any_password_reaches_the_server_but_not_the_arguments(tmp_path, address, call):
    password = " \"a\\n' $b !c %s #:@/ä\t" * 4  # so long that base64 wraps its output
    curl = tmp_path / "curl"
    curl.write_text(f'#!/bin/sh\necho "$@" >arguments\nexec {shutil.which("curl")} "$@"\n')
    curl.chmod(0o755)
    shell = Shell(tmp_path)
    shell.variables["PATH"] = f"{tmp_path}:{shell.variables['PATH']}"
    # In bash, `<(…)` overwrites the `$!` with which a block ends its port forward.
    commands = f"{definition_of(call.split(maxsplit=1)[0])}\nsleep 60 &\n{call} -fsS\nkill $!"
    url = f"http://admin:{quote(password, safe='')}@{address}"
    pasted = shell.paste(commands, LOGIN=f"admin:{password}", ADDRESS=address, URL=url)
    assert f"admin:{password}" in pasted.check()
    arguments = (tmp_path / "arguments").read_text().replace(address, "").split()
    assert [word for word in arguments if not re.fullmatch(r"--?\w+|@?/\S+/fd/\d+", word)] == []
