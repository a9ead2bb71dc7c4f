"""Runs couchdiscover's commands in a history, and checks each result as a user would.

A random history has no expected output to compare with, so we check rules that hold for all
histories. A command must not send a harmful write (see ``guard.py``), or hide documents that
clients could read before, or let peers read a restarted node too early (``admissions.py``). After
exit code 0, the pods must also form one cluster that serves all stored documents, and an immediate
second ``run`` must change nothing, unless the first one said that it left work undone.

The documented limitations in ``Limit`` are the exceptions. For example, a pod may become Ready
without some documents if its output warns that it could not verify its copies.
"""

import math
import re
from contextlib import AbstractContextManager, nullcontext
from unittest.mock import patch

from tests.support.checks.admissions import Admissions
from tests.support.checks.guard import Guard
from tests.support.checks.promises import Promises
from tests.support.data.excuses import Limit
from tests.support.histories.clients import DATABASES, Clients
from tests.support.histories.cluster import Cluster
from tests.support.histories.limits import CAUSES_OF_TWO_CLUSTERS, WORDS, names, said
from tests.support.running.processes import Result
from tests.support.running.runs import run

SEPARATE = (Limit.TWO_CLUSTERS,)
"""The limits under which the pods may have different databases."""

UNREADABLE = (
    Limit.BEFORE_ADOPT,
    Limit.LAST_COPY,
    Limit.UNREADABLE_DATABASE,
    Limit.NO_WAIT_FOR_COPIES,
)
"""The limits under which clients may be unable to read some documents."""

LOSSES = {*CAUSES_OF_TWO_CLUSTERS, Limit.LAST_COPY, Limit.BEFORE_ADOPT}
"""The limits under which a repaired cluster may lack acknowledged writes."""


class Referee:
    """Runs commands, and raises AssertionError if a result breaks a rule.

    The error's first line is the same for all faults of one kind, which shrinking relies on.
    """

    def __init__(self, cluster: Cluster, clients: Clients) -> None:
        self._cluster, self._clients = cluster, clients
        self._admissions = Admissions(cluster)
        self.logs = dict[str, Result]()
        """The result of the last run of the initContainer, the hook or ``reopen`` in each pod."""
        self.last: Result | None = None
        """The last result that the operator has seen."""
        self.limits = set[Limit]()
        """The limits that the history has really triggered, regardless of what the output
        claims."""

    def run_in_pod(self, pod: str, seconds: float = math.inf) -> bool:
        """Runs the initContainer, the hook or ``reopen``. Returns whether it has succeeded."""
        result = self.logs[pod] = self.command("run", pod, seconds)
        has_succeeded = self._cluster.end_run(pod, result.code)
        self._judge(result, pod)
        if self._cluster.templates[pod].starts_closed:
            self._judge_closed(result, pod)
        return has_succeeded

    def run_job(self, command: str) -> Result:
        """Runs a command in a Job, and checks all pods if it succeeds."""
        result = self.command(command)
        self._judge(result, None)
        return result

    def command(self, command: str, pod: str | None = None, seconds: float = math.inf) -> Result:
        """Runs a command, and interrupts it if it is still waiting after ``seconds``.

        The command must not send a harmful write or hide a document. The helper ``runs.run`` also
        checks the rules in ``promises.py``.
        """
        cluster, clients = self._cluster, self._clients
        served = {other: clients.served(other) for other in cluster.ready_pods}
        guard = Guard(cluster, self._admissions)
        with self._excused_sessions(), cluster.short_waits(seconds):
            result = run(cluster, *command.split(), pod=pod, **self._variables(pod))
        cluster.intercept = None
        cluster.publish()
        self.last = result
        print(f"  {command} in {pod or 'a Job'}: {result.code} {said(result)} {result.steps}")  # noqa: T201
        self.expect(not guard.harmful, "harmful write", result, detail=str(guard.harmful))
        early = self._admissions.faults
        self.expect(not early, "admits a node too early", result, detail=str(early))
        for other in served.keys() & cluster.ready_pods if result.changed else ():
            if not served[other] <= clients.served(other):
                cluster.network.skip(60)  # CouchDB could just be filling an empty copy
                self.expect(served[other] <= clients.served(other), "hides documents", result)
        return result

    def expect(self, is_true: object, fault: str, result: Result, detail: str = "") -> None:
        """Raises an AssertionError that describes the fault and the result, unless ``is_true``."""
        kind = f"{fault}: {result.json['command']} ends with {result.code}"
        assert is_true, f"{kind}\n{said(result)}\n{detail}"

    def _variables(self, pod: str | None) -> dict[str, str]:
        """Returns the environment variables for a command in a pod, or in a Job if ``pod`` is
        None."""
        cluster = self._cluster
        template = cluster.templates[pod] if pod else cluster.template
        variables = {
            "COUCHDISCOVER_TIMEOUT": "60s",
            "COUCHDISCOVER_LOG_LEVEL": "INFO",
            "COUCHDB_USER": "admin",
            "COUCHDB_PASSWORD": f"password-{template.password}",
        }
        if template.password != cluster.first.password:  # as the page on rotation says
            variables["COUCHDB_FORMER_PASSWORD"] = f"password-{cluster.first.password}"
        if pod and template.has_hook:  # as in examples/poststart
            variables["COUCHDISCOVER_WAIT_FOR_COPIES"] = "false"
        return variables

    def _excused_sessions(self) -> AbstractContextManager[object]:
        """Disables the check of sessions while the pods' secrets differ (``Limit.NEW_SECRET``)."""
        secrets = {self._cluster.templates[pod].secret for pod in self._cluster.existing}
        if len(secrets) < 2:
            return nullcontext()
        return patch.object(Promises, "_find_refused_sessions", return_value=())

    # --- after exit code 0 ---

    def _judge(self, result: Result, pod: str | None) -> None:
        """After exit code 0, checks that the pods act as one cluster, unless a limit excuses it."""
        if result.code != 0 or self._are_separate(result):
            return
        for passed_over in _passed_over_pods(result):
            self.logs.pop(passed_over, None)  # it is not admitted before its next run
        if result.steps and result.json["command"] == "run" and not _has_left_work(result):
            self.expect(not self.command("run", pod).changed, "changes twice", result)
            self.last = result
        for admitted in [pod] if pod else self._cluster.pods:
            self._judge_node(result, admitted)
        if pod is None:
            self._judge_members(result, self._cluster.pods)
        elif Limit.EDITED_MEMBERS not in self.limits:
            self._judge_members(result, self._admitted_pods())

    def _are_separate(self, result: Result) -> bool:
        """Whether the result reports a limit under which the pods need not be one cluster.

        A report of two clusters is accepted only if the history has done something that causes two.
        """
        has_two_clusters = bool(self.limits & CAUSES_OF_TWO_CLUSTERS)
        return has_two_clusters and names(result, [Limit.TWO_CLUSTERS])

    def _judge_node(self, result: Result, pod: str) -> None:
        """Checks that a pod lists all stored databases and serves their documents, or is
        excused."""
        clients = self._clients
        self.expect(self._cluster.is_running(pod), "not running", result)
        stored = clients.stored()
        listed = clients.ask(pod, "GET", "/_all_dbs")
        self.expect(listed is not None, "lists no databases", result)
        # An application would create a missing database again, which hides one of the two.
        databases = set(listed)
        has_all = databases >= {database for database, _ in stored}
        self.expect(has_all or self._may_lack_databases(result, pod, databases), "404", result)
        is_excused = names(result, UNREADABLE) or Limit.PARTITION in self.limits
        if Limit.BEFORE_ADOPT in self.limits:  # a database can be on a name without a trace
            is_excused |= "Members do not answer" in said(result)
        served, promised = clients.served(pod), stored
        if names(result, [Limit.STATUS_202]):  # some pods are unavailable
            promised = clients.available()
            # A database with a range that has no running copy fails, instead of lacking documents.
            readable = {database for database in DATABASES if clients.can_list(pod, database)}
            if not self._opens_without_proof(result, pod):
                promised |= {each for each in clients.replicated() if each[0] in readable}
        lacking = promised - served
        self.expect(not lacking or is_excused, "lacks documents", result, detail=str(lacking))

    def _opens_without_proof(self, result: Result, pod: str) -> bool:
        """Whether ``Limit.STARTS_OPEN`` or ``Limit.ORDERED_READY`` applies to a pod."""
        cluster = self._cluster
        logs = [result, *self.logs.values()]  # a peer that has opened so is a poor source, too
        is_told = any(names(log, [Limit.ORDERED_READY]) for log in logs)
        return not cluster.templates[pod].starts_closed or (is_told and not cluster.is_parallel)

    def _judge_closed(self, result: Result, pod: str) -> None:
        """Checks that a verified member has opened if a majority of each range's copies runs."""
        cluster, node = self._cluster, self._cluster.node(pod)
        if not (cluster.is_running(pod) and node.maintenance == "true" and result.code == 4):
            return
        running = [cluster.node(other) for other in cluster.existing if cluster.is_running(other)]
        verified = {
            other.name
            for other in running
            if other.dbs.local.get("couchdiscover", {}).get("node") == other.name
            and other.dbs.local["couchdiscover"].get("at")
        }
        if (
            Limit.PARTITION in self.limits
            or not {n.name for n in running} <= verified & node.connected
        ):
            return
        ranges = (owners for shards in node.volume.maps() for owners in shards.by_range.values())
        has_majority = all(2 * len(verified & {*owners}) > len(owners) for owners in ranges)
        self.expect(not has_majority, "stays closed beside a majority", result)

    def _may_lack_databases(self, result: Result, pod: str, databases: set[str]) -> bool:
        has_data = bool(databases.intersection(DATABASES))
        if names(result, [Limit.BEFORE_ADOPT]) and has_data:
            return True
        has_absent_pods = names(result, [Limit.STATUS_202])
        return has_absent_pods and bool(self._limit_while_down(result, pod, databases))

    def _limit_while_down(self, result: Result, pod: str, databases: set[str]) -> Limit | None:
        """Returns the limit that allows a pod to lack the databases of pods that are down, if
        any."""
        cluster, with_data = self._cluster, self._clients.pods_with_data()
        members = cluster.node(pod).members
        peers = {other for other in cluster.pods if cluster.name_of(other) in members}
        down = {other for other in with_data if not cluster.is_running(other)}
        if databases and down & peers and self._opens_without_proof(result, pod):
            return Limit.STARTS_OPEN
        missing = {database for database, _ in self._clients.replicated()} - databases
        if databases and down & peers and not missing:
            return Limit.STATUS_202
        if Limit.NEW_STATEFULSET in self.limits and not any(map(cluster.has_address, down)):
            return Limit.NEW_STATEFULSET
        if Limit.UNDRAINED in self.limits and databases and down:
            return Limit.UNDRAINED
        if Limit.TWO_CLUSTERS in self.limits and (peers - down) & with_data:
            return Limit.UNSEEN_CLUSTER
        return None

    def _admitted_pods(self) -> list[str]:
        """Returns the Ready pods whose run reported no limit in ``SEPARATE`` or ``UNREADABLE``."""
        logs = self.logs
        ready = (pod for pod in self._cluster.ready_pods if pod in logs)
        return [pod for pod in ready if not names(logs[pod], SEPARATE + UNREADABLE)]

    def _judge_members(self, result: Result, pods: list[str]) -> None:
        """Checks that each of these pods lists all of them as members."""
        wanted = {self._cluster.node(pod).name for pod in pods}
        for pod in pods:
            members = self._clients.ask(pod, "GET", "/_membership")["cluster_nodes"]
            is_one_cluster = len(wanted & {*members}) == len(pods)
            self.expect(is_one_cluster, "separate nodes", result)

    def judge_writes(self, result: Result) -> None:
        """After a repair, checks that each pod returns all acknowledged writes."""
        for pod in () if self.limits & LOSSES else self._cluster.pods:
            wrong = [*map(str, self._clients.find_wrong(pod))]
            self.expect(not wrong, "loses a write", result, detail=str(wrong))

    def judge_new_users(self, result: Result) -> None:
        """After a successful Job, checks that new users get a database if all pods are configured
        with ``couch_peruser``."""
        cluster, clients = self._cluster, self._clients
        if not all(cluster.templates[pod].peruser for pod in cluster.pods):
            return
        enabled = [
            cluster.node(pod).config.is_true("couch_peruser", "enable") for pod in cluster.pods
        ]
        if not all(enabled) and names(result, [Limit.PERUSER_DISABLED]):
            self.expect(Limit.PERUSER_DISABLED in self.limits, "couch_peruser stays off", result)
            return
        self.expect(all(enabled), "couch_peruser is off", result)
        for pod in cluster.pods:
            self.expect(clients.add_user(pod), "a user has no database", result)


def _has_left_work(result: Result) -> bool:
    """Whether a result says that another run has something to do."""
    return "imed out" in said(result) or "`couchdiscover run" in said(result)


def _passed_over_pods(result: Result) -> list[str]:
    """Returns the pods that, according to a warning, are Ready outside the cluster."""
    words = WORDS[Limit.PASSED_OVER][0]
    warnings = (text for text in result.json["warnings"] if words in text)
    return re.findall(r"couchdb-\d", " ".join(warnings))
