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
from itertools import pairwise
from pathlib import Path

import pytest
from markdown_it import MarkdownIt

from tests.support.manifests.examples import ROOT
from tests.support.pages.blocks import blocks_named
from tests.support.pages.markdown import shell_blocks
from tests.support.pages.shell import SHELLS, find_shell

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


@pytest.mark.parametrize("page", GUIDES)
def test_each_block_is_run_or_listed(page):
    text = (ROOT / page).read_text()
    run, listed = declared_starts()[page], NOT_RUN.get(page, {}).keys()
    for start in run | listed:
        assert len(blocks_named(text, start)) == 1, f"not one block: {start}"
    left = set(shell_blocks(text)).difference(*(blocks_named(text, start) for start in run))
    assert [block for block in left if not block.startswith(tuple(listed))] == []
    assert len(left) == len(listed), "a block that a test runs is still listed"


def test_the_list_has_only_existing_pages_and_gives_reasons():
    assert NOT_RUN.keys() <= set(GUIDES)
    assert all(reason for reasons in NOT_RUN.values() for reason in reasons.values())


def commands(page):
    """Yields the shell blocks and the code spans in their order, with continued lines joined."""
    for token in MarkdownIt().parse(page):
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
        if '{"spec": {"updateStrategy"' not in edit
        if not ("--replicas=" in edit and "--replicas=0" in previous + edit)
    ]


DESTRUCTIVE = re.compile(
    r"kubectl (?:.* )?(?:delete|replace|drain|patch) \S|helm (?:uninstall|rollback) \S"
    r"|-X (?:DELETE|PUT)|\b(?:rm|mv) \S"
)
"""A whole command that deletes or overwrites something. Its mere name has no argument."""


def destructive_spans(page):
    """Returns the destructive commands inside sentences, where no test can declare them."""
    spans = [span for token in MarkdownIt().parse(page) for span in token.children or ()]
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
        for block in MarkdownIt().parse(page)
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


def unportable(block):
    """Returns the parts of a block that an interactive zsh or the bash 3.2 of macOS gets wrong."""
    expanded = QUOTED.sub(lambda text: text[0] if text[0][0] == '"' else "_", block)
    comments = COMMENT.findall(QUOTED.sub("_", block))
    return comments + NEWER_THAN_BASH_3.findall(expanded) + ECHO_OF_A_VALUE.findall(block)


@pytest.mark.parametrize("page", GUIDES + READMES)
def test_blocks_suit_the_shells_of_macos(page):
    blocks = shell_blocks((ROOT / page).read_text())
    assert [part for block in blocks for part in unportable(block)] == []


@pytest.mark.parametrize("shell", SHELLS)
@pytest.mark.parametrize("page", GUIDES + READMES)
def test_each_block_parses(page, shell):
    for block in shell_blocks((ROOT / page).read_text()):
        words = [find_shell(shell), "-fn", "-c", block]
        # zsh's exit code is also 1 for a valid block that ends with a negated command.
        assert subprocess.run(words, capture_output=True, check=False).stderr == b"", block


def test_comments_and_newer_constructs_are_found():
    wrong = ["a && # b", "# it's", 'echo "$values" >file', "mapfile a", "declare -A a", "a |& b"]
    wrong += ['echo "${a,,}"', "echo ${a[-1]}", "[[ -v a ]]", "[[ $a == pod-+([0-9]) ]]"]
    assert [block for block in wrong if not unportable(block)] == []
    assert not unportable("""echo "a # b" ' # |&' ${#a} ${a#b} ${a:-1} {0..2} $(a)""")


@pytest.mark.parametrize("page", GUIDES + READMES)
def test_each_port_forward_is_stopped(page):
    assert forwards_left_running((ROOT / page).read_text()) == []


@pytest.mark.parametrize("page", GUIDES + READMES)
def test_kubectl_edits_no_object_of_helm(page):
    assert edits_of_helms_objects((ROOT / page).read_text()) == []


@pytest.mark.parametrize("page", GUIDES)
def test_commands_are_in_sh_fences(page):
    assert hidden_commands((ROOT / page).read_text()) == []


@pytest.mark.parametrize("page", GUIDES + READMES)
def test_no_sentence_has_a_destructive_command(page):
    assert destructive_spans((ROOT / page).read_text()) == []


TAKES_A_VOLUME = re.compile(
    r"kubectl [^\n|&;]*\b(?:delete [^\n|&;]*\b(?:pvcs?|persistentvolumeclaims?)"
    r"|(?:delete|patch) (?:pv|persistentvolumes?))(?![\w-])"
)


def ways_to_take_a_volume(page):
    return [found for command in commands(page) for found in TAKES_A_VOLUME.findall(command)]


@pytest.mark.parametrize("page", GUIDES + READMES)
def test_only_couchdiscover_takes_a_volume_away(page):
    """``couchdiscover volume`` checks first, and keeps the volume. kubectl does neither."""
    assert ways_to_take_a_volume((ROOT / page).read_text()) == []


def test_each_spelling_that_takes_a_volume_is_found():
    wrong = ["delete pvc a", "-n b delete pod/a \\\n pvc/a", "patch pv a", "delete pv/a"]
    assert all(ways_to_take_a_volume(f"```sh\nkubectl {words}\n```") for words in wrong)
    assert not ways_to_take_a_volume("`kubectl get pvc a && kubectl delete pod a`")
    assert not ways_to_take_a_volume("`kubectl patch pvc a`")


UPGRADE_WITHOUT_HOOKS = re.compile(r"helm upgrade [^\n|&;]*--no-hooks[^\n|&;]*")


def unguarded_upgrades(page):
    upgrades = (
        each for command in commands(page) for each in UPGRADE_WITHOUT_HOOKS.findall(command)
    )
    return [each for each in upgrades if not ("--set replicas=" in each and "--set image=" in each)]


@pytest.mark.parametrize("page", GUIDES + READMES)
def test_an_upgrade_without_hooks_names_the_replicas_and_the_image(page):
    """``--reuse-values`` takes the last successful values. After a failed upgrade, that can remove
    pods without a drain, or go back to CouchDB 3.3, and only the hooks would object."""
    assert unguarded_upgrades((ROOT / page).read_text()) == []


def test_each_upgrade_without_hooks_is_found():
    start = "```sh\nhelm upgrade db chart --reuse-values \\\n --no-hooks"
    assert unguarded_upgrades(f"{start} --set replicas=3 && echo --set image=a\n```")
    assert not unguarded_upgrades(f"{start} --set replicas=3 \\\n --set image=a\n```")


WAY_BACK = re.compile(r"\b(?:go(?:ing)? back|roll ?back|undo|rescue|restore)\b", re.IGNORECASE)
CHECK_FIRST = re.compile(r"couchdiscover check [^\n]*&&")


def ways_back_that_need_health(page):
    """Returns the blocks that begin with ``check &&``, below a heading that promises a way back."""
    found, headings = list[str](), dict[str, str]()
    for token, following in pairwise([*MarkdownIt().parse(page), None]):
        if token and following and token.type == "heading_open":
            headings = {tag: text for tag, text in headings.items() if "h1" < tag < token.tag}
            headings[token.tag] = following.content
        elif token and token.info == "sh" and WAY_BACK.search(" ".join(headings.values())):
            found += filter(CHECK_FIRST.match, [token.content.replace("\\\n", " ")])
    return found


@pytest.mark.parametrize("page", GUIDES)
def test_a_way_back_works_on_a_broken_cluster(page):
    assert ways_back_that_need_health((ROOT / page).read_text()) == []


def test_a_check_is_found_only_before_a_way_back():
    block = "```sh\ncouchdiscover check -s db && helm upgrade db chart\n```\n"
    assert ways_back_that_need_health(f"## Go back\n### With Helm\n{block}")
    assert not ways_back_that_need_health(f"## Go back\n## Upgrade\n{block}")


def test_the_examples_contain_no_shell_script():
    """A script would need to run on every reader's system. Such work belongs in couchdiscover."""
    files = [path for path in (ROOT / "examples").rglob("*") if path.is_file()]
    assert files
    assert [f for f in files if f.suffix == ".sh" or re.match(rb"#!.*sh\b", f.read_bytes())] == []


MAX_WIDTH = 80
"""How many characters fit into the site's column. Readers overlook what they must scroll to."""

ADDRESS_OF_RELEASE = re.compile(r"oci://ghcr\.io/|git\+https://")
"""``.ci/set-owner`` inserts these long addresses, and does not wrap the lines again."""


@pytest.mark.parametrize("page", GUIDES)
def test_commands_fit_into_the_column(page):
    lines = "".join(shell_blocks((ROOT / page).read_text())).splitlines()
    wide = [line for line in lines if len(line) > MAX_WIDTH]
    assert [line for line in wide if not ADDRESS_OF_RELEASE.search(line)] == []


def test_a_sentence_may_name_a_destructive_command_but_not_give_it():
    assert destructive_spans("Run `kubectl -n prod delete pvc data-couchdb-3`.")
    assert destructive_spans("* Then `helm uninstall db`.")
    assert not destructive_spans("`helm uninstall` keeps the PVCs.\n```sh\nhelm uninstall db\n```")


FORWARD = "```sh\nkubectl port-forward couchdb-0 5984 >/dev/null 2>&1 &\n```\n"


def test_a_port_forward_needs_its_own_kill():
    assert forwards_left_running(FORWARD)
    assert forwards_left_running(f"{FORWARD}{FORWARD}Run `kill $!`.")
    assert not forwards_left_running(f"{FORWARD}Run `kill $!`.")
    assert not forwards_left_running("Run `kubectl port-forward couchdb-0 5984` in a terminal.")


def test_only_edits_of_objects_that_helm_owns_are_reported():
    assert edits_of_helms_objects("Run `kubectl -n prod rollout undo statefulset/db-couchdb`.")
    assert edits_of_helms_objects("```sh\nkubectl scale --replicas=5 \\\n sts db-couchdb\n```")
    stop, start = (f"`kubectl scale sts db-couchdb --replicas={number}`" for number in (0, 3))
    assert not edits_of_helms_objects(f"Run {stop}, and later {start}.")
    assert not edits_of_helms_objects("Run `kubectl edit configmap db-couchdb-uuid`.")
    assert not edits_of_helms_objects("Never use `kubectl scale` for `statefulset/db-couchdb`.")


def test_commands_are_found_in_any_other_block():
    assert hidden_commands("```bash\nrm -r data\n```")
    assert hidden_commands("~~~sh\nrm -r data\n~~~")
    assert hidden_commands("    rm -r data")
    assert hidden_commands("```text\nkubectl delete pvc data\n```")
    assert not hidden_commands("```text\nTo read the log, run:\n  kubectl logs couchdb-0\n```")
