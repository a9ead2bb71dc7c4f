"""Guards against commands in the guides that nobody has ever run, or that cause trouble later.

Each shell block is either declared by a test with ``pytest.mark.runs``
(tests/support/pages/blocks.py), or is listed with a reason in ``blocks-not-run.toml``.
"""

import ast
import re
import subprocess
import tomllib
from collections import defaultdict
from functools import cache
from itertools import pairwise, product
from pathlib import Path

import pytest
from markdown_it import MarkdownIt

from tests.support.manifests.examples import ROOT
from tests.support.pages.blocks import blocks_named
from tests.support.pages.markdown import shell_blocks
from tests.support.pages.shell import SHELLS, Shell, find_shell

GUIDES = sorted(page.relative_to(ROOT).as_posix() for page in ROOT.glob("docs/**/*.md"))
READMES = ["README.md", "examples/README.md"]
READMES += sorted(page.relative_to(ROOT).as_posix() for page in ROOT.glob("charts/*/README.md"))

NOT_RUN: dict[str, dict[str, str]] = tomllib.loads(
    Path(__file__).with_name("blocks-not-run.toml").read_text()
)
"""The reasons, by page and by the first words of the block."""


def declarations(module):
    """Yields the arguments of each ``pytest.mark.runs`` in a test module.

    They must be literal strings, or constants of that module.
    """
    tree = ast.parse(module)
    constants = {
        ast.unparse(node.targets[0]): node.value
        for node in tree.body
        if isinstance(node, ast.Assign)
    }
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "pytest.mark.runs":
            yield [ast.literal_eval(constants.get(ast.unparse(arg), arg)) for arg in node.args]


@cache
def declared_starts():
    starts = defaultdict[str, set[str]](set)
    for path in ROOT.glob("tests/**/test_*.py"):
        if "mark.runs(" in (module := path.read_text()):
            for page, *words in declarations(module):
                starts[page].update(words)
    return starts


def wrongly_declared(name, page):
    """Returns the faults in what tests declare, and in what blocks-not-run.toml lists."""
    run, listed = declared_starts()[name], NOT_RUN.get(name, {}).keys()
    is_run = set().union(*(blocks_named(page, start) for start in run))
    is_listed = set().union(*(blocks_named(page, start) for start in listed))
    return [
        *(
            f"not one block: {start}"
            for start in run | listed
            if len(blocks_named(page, start)) != 1
        ),
        *(
            f"neither run nor listed: {block}"
            for block in {*shell_blocks(page)} - is_run - is_listed
        ),
        *(f"run, but still listed: {block}" for block in is_run & is_listed),
    ]


def test_the_list_has_only_existing_pages_and_gives_reasons():
    assert NOT_RUN.keys() <= set(GUIDES)
    assert all(reason for reasons in NOT_RUN.values() for reason in reasons.values())


tokens = cache(MarkdownIt().parse)


def commands(page):
    """Yields the shell blocks and the code spans in their order, with continued lines joined."""
    for token in tokens(page):
        if token.info == "sh":
            yield token.content.replace("\\\n", " ")
        yield from (span.content for span in token.children or () if span.type == "code_inline")


BACKGROUND_FORWARD = re.compile(r"kubectl .*port-forward .*(?<![&>])&(?![&>])")


def forwards_left_running(page):
    """Returns the port forwards in the background that no ``kill`` ends before the next one starts.

    The next one could not bind the port, so its requests would reach the previous pod.
    """
    left, running = list[str](), list[str]()
    for command in commands(page):
        if started := BACKGROUND_FORWARD.findall(command):
            left, running = left + running, started
        running = running[len(re.findall(r"\bkill ", command)) :]
    return left + running


EDIT = re.compile(r"kubectl (?:[^\n|&;]* )?(?:edit|patch|scale|set|rollout undo) [^\n|&;]*")
OBJECT_OF_HELM = re.compile(
    r"\b(?:statefulsets?|sts|services?|svc|configmaps?|cm|cronjobs?)[ /]db-couchdb(?!-uuid)"
)
"""The pages call their release ``db``. Helm does not own its pods and PVCs, nor the Secret and the
ConfigMap with the UUID, which a hook creates."""


def edits_of_helms_objects(page):
    """Returns the commands that take a field from Helm 4, which then refuses to change it.

    Two edits are harmless. The chart does not set ``updateStrategy``, and scaling to 0 and back
    leaves ``replicas`` without an owner, also if ``volume attach`` has scaled to 0.
    """
    edits = [edit for command in commands(page) for edit in EDIT.findall(command)]
    edits = [edit for edit in edits if OBJECT_OF_HELM.search(edit)]
    first = "--replicas=0" if "Start StatefulSet db-couchdb" in page else ""
    return [
        edit
        for previous, edit in pairwise([first, *edits])
        if '{"spec": {"updateStrategy"' not in edit and "--dry-run=client" not in edit
        if not ("--replicas=" in edit and "--replicas=0" in previous + edit)
    ]


DESTRUCTIVE = re.compile(
    r"kubectl (?:.* )?(?:delete|replace|drain|patch) \S|helm (?:uninstall|rollback) \S"
    r"|-X (?:DELETE|PUT)|\b(?:rm|mv) \S"
)
"""A whole command that deletes or overwrites something. Its mere name has no argument."""


def destructive_spans(page):
    """Returns the destructive commands inside sentences, where no test can declare them."""
    spans = [span for token in tokens(page) for span in token.children or ()]
    code = [span.content for span in spans if span.type == "code_inline"]
    return [*filter(DESTRUCTIVE.search, code)]


FENCES_FOR_DATA = {"ini", "json", "mermaid", "python", "text", "toml", "yaml"}
COMMAND = re.compile(r"(?:\A\s*|^\$ )(?:kubectl|helm|curl(?:_as|_at)?) ", re.MULTILINE)
"""A command at the start of a block, or after a prompt. Elsewhere, it can be a part of some output.
couchdiscover is left out, because its synopsis and the output of a rehearsal look like commands."""


def hidden_commands(page):
    """Returns the blocks that have commands, but that ``shell_blocks`` would not find."""
    return [
        block.content
        for block in tokens(page)
        if block.type in ("fence", "code_block") and block.markup + block.info != "```sh"
        if block.info not in FENCES_FOR_DATA or COMMAND.search(block.content)
    ]


QUOTED = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*\"""", re.DOTALL)
COMMENT = re.compile(r"(?:^|(?<=[\s;&|(]))#.*")

NEWER_THAN_BASH_3 = re.compile(
    r"""
      \b(?:mapfile|readarray|coproc|globstar|lastpipe|BASHPID|EPOCH\w+|SRANDOM)\b
    | \b(?:declare|typeset|local)\ -\w*[Aglnu] | \bwait\ -[nfp] | \[\[?\ (?:!\ )?-v\s
    | \|& | &>> | ;;?& | \{\w+\}[<>]
    | \$\{\w+(?:\[.\])?(?:[,^]|@\w)   # ${name,,} and ${name@Q}
    | \$\{\w+\[-\d | \$\{\w+:\d*:-\d  # a negative index or length
    | \{0\d+\.\. | \{\w+\.\.\w+\.\.    # a range with zeros or a step
    | [?*+@]\((?!@)                    # a pattern that needs extglob, unlike JSONPath's ?(@.a)
    """,
    re.VERBOSE,
)
ECHO_OF_A_VALUE = re.compile(r'\becho "\$\{?\w+\}?" *[|>]')
"""zsh's ``echo`` would expand the backslashes in a value that is saved or passed on."""


def unportable_parts(page):
    """Yields the parts of blocks that an interactive zsh or the bash 3.2 of macOS gets wrong."""
    for block in shell_blocks(page):
        expanded = QUOTED.sub(lambda text: text[0] if text[0][0] == '"' else "_", block)
        yield from COMMENT.findall(QUOTED.sub("_", block))
        yield from NEWER_THAN_BASH_3.findall(expanded) + ECHO_OF_A_VALUE.findall(block)


def syntax_errors(page):
    for block, shell in product(shell_blocks(page), SHELLS):
        words = [find_shell(shell), "-fn", "-c", block]
        # zsh's exit code is also 1 for a valid block that ends with a negated command.
        if error := subprocess.run(words, capture_output=True, text=True, check=False).stderr:
            yield error + block


TAKES_A_VOLUME = re.compile(
    r"kubectl [^\n|&;]*\b(?:delete [^\n|&;]*\b(?:pvcs?|persistentvolumeclaims?)"
    r"|(?:delete|patch) (?:pv|persistentvolumes?))(?![\w-])"
)


def ways_to_take_a_volume(page):
    """``couchdiscover volume`` checks first, and keeps the volume. kubectl does neither."""
    return [found for command in commands(page) for found in TAKES_A_VOLUME.findall(command)]


UPGRADE_WITHOUT_HOOKS = re.compile(r"helm upgrade [^\n|&;]*--no-hooks[^\n|&;]*")


def unguarded_upgrades(page):
    """Returns the upgrades without hooks that do not name both the replicas and the image.

    ``--reuse-values`` takes the last successful values. After a failed upgrade, that can remove
    pods without a drain, or go back to CouchDB 3.3, and only the hooks would object.
    """
    upgrades = (
        each for command in commands(page) for each in UPGRADE_WITHOUT_HOOKS.findall(command)
    )
    return [each for each in upgrades if not ("--set replicas=" in each and "--set image=" in each)]


WAY_BACK = re.compile(r"\b(?:go(?:ing)? back|roll ?back|undo|rescue|restore)\b", re.IGNORECASE)
CHECK_FIRST = re.compile(r"couchdiscover check [^\n]*&&")


def ways_back_that_need_health(page):
    """Returns the blocks that begin with ``check &&``, below a heading that promises a way back."""
    found, headings = list[str](), dict[str, str]()
    for token, following in pairwise([*tokens(page), None]):
        if token and following and token.type == "heading_open":
            headings = {tag: text for tag, text in headings.items() if "h1" < tag < token.tag}
            headings[token.tag] = following.content
        elif token and token.info == "sh" and WAY_BACK.search(" ".join(headings.values())):
            found += filter(CHECK_FIRST.match, [token.content.replace("\\\n", " ")])
    return found


MAX_WIDTH = 80
"""How many characters fit into the site's column. Readers overlook what they must scroll to."""

ADDRESS_OF_RELEASE = re.compile(r"oci://ghcr\.io/|git\+https://")
"""``.ci/set-owner`` inserts these long addresses, and does not wrap the lines again."""


def wide_lines(page):
    lines = "".join(shell_blocks(page)).splitlines()
    return [line for line in lines if len(line) > MAX_WIDTH and not ADDRESS_OF_RELEASE.search(line)]


FINDERS = [destructive_spans, edits_of_helms_objects, forwards_left_running, syntax_errors]
FINDERS += [unguarded_upgrades, unportable_parts, ways_to_take_a_volume]
ONLY_FOR_GUIDES = [hidden_commands, ways_back_that_need_health, wide_lines]


@pytest.mark.parametrize("name", GUIDES + READMES)
def test_the_commands_of_a_page_have_no_fault(name):
    page = (ROOT / name).read_text()
    finders = FINDERS + ONLY_FOR_GUIDES if name in GUIDES else FINDERS
    faults = [f"{find.__name__}: {found}" for find in finders for found in find(page)]
    if name in GUIDES:
        faults += wrongly_declared(name, page)
    assert not faults, "\n".join(faults)


def test_a_sentence_may_name_a_destructive_command_but_not_give_it():
    assert destructive_spans("Run `kubectl -n prod delete pvc data-couchdb-3`.")
    assert destructive_spans("* Then `helm uninstall db`.")
    assert not destructive_spans("`helm uninstall` keeps the PVCs.\n```sh\nhelm uninstall db\n```")


@pytest.mark.usefixtures("each_shell")
def test_a_failed_line_of_a_pasted_block_is_noticed_and_the_next_line_runs(tmp_path):
    for line in ("false; true", "false && true", ': "${UNSET:?}"', 'echo "a!b"'):
        pasted = Shell(tmp_path).paste(f"{line}\necho next")
        assert (pasted.code, pasted.out) == (1, "next\n"), line
