"""The actions that operators, Kubernetes and clients can perform in a history.

A history is a test scenario in one line of text (see ``generator.py``). Each action is the name of
a method of ``Actions`` followed by its arguments, in which a pod is given by its ordinal. For
example, ``write 0 a`` writes a document to database ``a`` through couchdb-0.

A failing history is shrunk by leaving actions out, which can make a later action impossible. Such
an action does nothing instead of failing.

The actions also record which documented limitations (``Limit``) the history has triggered, so
that the referee can tell an expected failure from a bug. Finally, ``follow`` plays an operator who
does what our messages advise, which tests that the advice works.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from couchdiscover_sandbox.couchdb.member import NO_NAME
from tests.support.checks.guard import run_and_kill
from tests.support.data.excuses import Limit
from tests.support.histories.clients import Clients
from tests.support.histories.cluster import PERUSER_SECONDS, Cluster, Template
from tests.support.histories.limits import CAUSES_OF_TWO_CLUSTERS, said
from tests.support.histories.player import parse_settings, pod_of
from tests.support.histories.referee import Referee
from tests.support.running.processes import Result
from tests.support.setups.nodes import DEAD, make_statefulset_old

ADVICE_ROUNDS = 6
"""How many times the simulated operator follows a message before giving up."""

NEEDS_A_PERSON = {
    "two_clusters": CAUSES_OF_TWO_CLUSTERS,
    "databases_diverged": {Limit.TWO_CLUSTERS, Limit.LAST_COPY},
    "members_stale": {Limit.EDITED_MEMBERS},
    "members_unknown": {Limit.EDITED_MEMBERS},
    "volume_unidentified": {Limit.TWO_CLUSTERS},
    "shard_maps_conflicting": CAUSES_OF_TWO_CLUSTERS,
    "shards_lost": {Limit.LAST_COPY},
}
"""The problems that no command can solve. A history may end with such a problem only if it has
triggered at least one of the limits listed for it."""

SETTINGS_BY_ADVICE = {
    "Set NODENAME": {"named": 1},
    "Remove `[cluster] n = 1`": {"single": 0, "n": 3},
    "Set COUCHDB_ERLANG_COOKIE": {"cookie": 1},
}
"""For a phrase in a message, the change that the operator then makes to the pod template."""


class Actions:
    """The actions on one simulated cluster. Every public method except ``play`` is an action."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.clients = Clients(cluster)
        self.referee = Referee(cluster, self.clients)
        self.limits = self.referee.limits
        self.limits.add(Limit.NEW_STATEFULSET)
        self.is_repaired = False
        """Whether the last action has led to a healthy cluster."""
        self._most_replicas = cluster.replicas
        self._is_old = False
        cluster.run_in_pod = self._run_in_pod
        cluster.before_loss = self._note_loss
        cluster.after_removal = self._after_removal
        cluster.control()

    def play(self, action: str) -> None:
        """Performs an action, then lets Kubernetes react and a rollout replace at most one pod."""
        print(action)  # noqa: T201 - pytest shows this if the test fails
        verb, *words = action.split()
        self.is_repaired = False
        getattr(self, verb)(*words)
        self._note_peruser()
        self.cluster.publish()
        self.cluster.network.skip(2)
        self.cluster.control()
        self._note_split_users()

    def _run_in_pod(self, pod: str, seconds: float) -> bool:
        self._note_peruser()
        return self.referee.run_in_pod(pod, seconds)

    def _after_removal(self, pod: str) -> None:
        self.referee.logs.pop(pod, None)
        nodes = map(self.cluster.node, self.cluster.existing)
        if self.cluster.template.single and any(len(node.members) > 1 for node in nodes):
            self.limits.add(Limit.SINGLE_NODE_MEMBER)
        self._write_meanwhile()

    def _write_meanwhile(self) -> None:
        """Writes a document while a pod is down, because applications do not pause for that."""
        for other in self.cluster.ready_pods[:1]:
            self.clients.write_new(other, "a")

    def _note_loss(self, pod: str) -> None:
        """Records the limits that apply if this pod's volume is about to be lost."""
        if self.clients.has_last_copy(pod):
            self.limits.add(Limit.LAST_COPY)
            if self.clients.has_departed_data():
                self.limits.add(Limit.UNDRAINED)

    def _apply(self, template: Template | None = None, replicas: int | None = None) -> None:
        self.cluster.apply(template, replicas)
        if self.clients.has_departed_data() and not self.clients.pods_with_data():
            self.limits.add(Limit.UNDRAINED)
        self._most_replicas = max(self._most_replicas, self.cluster.replicas)
        if self._is_old:
            make_statefulset_old(self.cluster)

    def _note_peruser(self) -> None:
        """Records a limit if ``couch_peruser`` is disabled on a running node and enabled on
        none."""
        nodes = [self.cluster.node(pod) for pod in self.cluster.existing]
        values = {node.config.get("couch_peruser", "enable") for node in nodes if node.running}
        if "false" in values and "true" not in values:
            self.limits.add(Limit.PERUSER_DISABLED)

    def _note_split_users(self) -> None:
        """Records a limit if a node with ``single_node`` shares ``_users`` with a name that is
        gone.

        With ``single_node``, CouchDB spreads a new ``_users`` over all members that it lists, which
        can include the node's own previous name.
        """
        cluster = self.cluster
        present = {NO_NAME, *(cluster.node(pod).name for pod in cluster.existing)}
        for pod in filter(cluster.is_running, cluster.existing):
            shard_map = self.clients.ask(pod, "GET", "/_node/_local/_dbs/_users")
            names = {*shard_map["by_node"]} if shard_map else set()
            is_split = cluster.node(pod).name in names and not names <= present
            if is_split and cluster.templates[pod].single:
                self.limits.add(Limit.SINGLE_NODE_RENAMED)

    def _note_creation(self, pod: str) -> None:
        """Records the limits that apply after a client may have created a database through a pod.

        This starts a second cluster if the first pod, or any pod with data, is unknown to the node:
        neither a member nor connected. And if the node lists a member that no pod runs, CouchDB can
        place copies on that member.
        """
        cluster, node = self.cluster, self.cluster.node(pod)
        known = node.connected | node.members
        peers = {other for other in cluster.pods if cluster.name_of(other) in known - {NO_NAME}}
        if (self.clients.pods_with_data() | {cluster.pods[0]}) - {pod, *peers}:
            self.limits.add(Limit.TWO_CLUSTERS)
        reachable = {cluster.node(other).name for other in cluster.existing} - {NO_NAME}
        if not node.members <= {node.name, *reachable}:
            self.limits.add(Limit.BEFORE_ADOPT)

    # --- the operator changes the StatefulSet ---

    def set(self, *words: str) -> None:
        """Changes the pod template. ``replicas=N`` raises the replica count in the same change."""
        changes = parse_settings(words)
        replicas = max(self.cluster.replicas, changes.pop("replicas", 0))
        self._apply(replace(self.cluster.template, **changes), replicas)

    def replicas(self, number: str) -> None:
        """Sets the replica count, unless that would remove a Ready pod."""
        if {*self.cluster.pods[int(number) :]}.isdisjoint(self.cluster.ready_pods):
            self._apply(replicas=int(number))

    def parallel(self) -> None:
        """Recreates the StatefulSet with ``podManagementPolicy: Parallel``, keeping its pods."""
        self.cluster.is_parallel = True
        self._apply()

    def restore(self, *empty: str) -> None:
        """Restores the volumes under new node names. The pods in ``empty`` get empty volumes."""
        cluster = self.cluster
        for pod in sorted(cluster.existing):
            cluster.remove(pod, keeps_volume=pod not in map(pod_of, empty))
        cluster.move_to_another_service()
        self._apply()

    def delete(self, number: str) -> None:
        """Deletes a pod, or ``all``."""
        pods = sorted(self.cluster.existing) if number == "all" else [pod_of(number)]
        for pod in self.cluster.existing.keys() & pods:
            self.cluster.existing[pod].initializing = True  # it leaves the Service at once
        for pod in pods:
            self.cluster.remove(pod)

    # --- Kubernetes, machines and the network ---

    def lose(self, number: str) -> None:
        """Replaces a pod, and gives the new pod an empty volume."""
        self.cluster.remove(pod_of(number), keeps_volume=False)

    def evict(self, number: str) -> None:
        """Deletes a pod. The new pod is Pending until the next ``wait``."""
        self.cluster.evict(pod_of(number))

    def restart(self, number: str) -> None:
        """Restarts CouchDB's container, which misses a write."""
        if self.cluster.is_running(pod := pod_of(number)):
            self.cluster.stop(pod)
            self._write_meanwhile()
            self.cluster.restart_container(pod)

    def stop(self, number: str) -> None:
        """CouchDB crashes, and stays down until the next ``wait``."""
        if self.cluster.is_running(pod_of(number)):
            self.cluster.stop(pod_of(number))

    def separate(self, number: str) -> None:
        """Cuts a pod's Erlang connections to the other nodes until the next ``wait``."""
        if pod_of(number) in self.cluster.existing:
            self.cluster.cut_off(pod_of(number))
            self.limits.add(Limit.PARTITION)

    def wait(self) -> None:
        """Ends all outages, and lets Kubernetes start and replace as many pods as it can."""
        self.cluster.heal()
        self.cluster.schedule_all()
        self.cluster.publish()
        self.cluster.network.skip(60)
        self.limits.discard(Limit.PARTITION)
        self.cluster.control(patiently=True)

    def age(self) -> None:
        """Backdates the StatefulSet by years, so that ``Limit.NEW_STATEFULSET`` no longer
        applies."""
        self._is_old = True
        self.limits.discard(Limit.NEW_STATEFULSET)
        make_statefulset_old(self.cluster)

    # --- clients, through the Service ---

    def write(self, number: str, database: str) -> None:
        """Writes a document. Creates the database if it does not exist."""
        if (pod := pod_of(number)) in self.cluster.ready_pods:
            if self.clients.through(pod).create(database, "q=1"):
                self._note_creation(pod)
            self.clients.write_new(pod, database)

    def recreate(self, number: str, database: str, copies: str) -> None:
        """Deletes a database, and creates it again with this number of copies."""
        if (pod := pod_of(number)) in self.cluster.ready_pods:
            self.clients.delete(pod, database)
            self.cluster.network.skip(2)  # the names of its files contain the time in seconds
            self.clients.through(pod).create(database, f"q=1&n={copies}")
            self._note_creation(pod)

    def user(self, number: str) -> None:
        """A new user signs up."""
        if (pod := pod_of(number)) in self.cluster.ready_pods:
            self.clients.add_user(pod)
            self._note_creation(pod)

    # --- the operator works by hand ---

    def fauxton(self, number: str, button: str) -> None:
        """Sends an action of Fauxton's setup wizard, such as ``finish_cluster``."""
        if (pod := pod_of(number)) in self.cluster.ready_pods:
            self.clients.ask(pod, "POST", "/_cluster_setup", {"action": button})
            self._note_creation(pod)

    def create_users(self, number: str) -> None:
        """Creates ``_users`` by hand, as CouchDB's log advises."""
        if (pod := pod_of(number)) in self.cluster.ready_pods:
            self.clients.ask(pod, "PUT", "/_users")
            self._note_creation(pod)

    def add_member(self, number: str, other: str) -> None:
        """Adds another pod's node to a pod's ``_nodes``, or a nonexistent node for ``dead``."""
        pod, nodes = pod_of(number), self.cluster.nodes
        if self.cluster.is_running(pod) and (other == "dead" or pod_of(other) in nodes):
            name = DEAD if other == "dead" else nodes[pod_of(other)].name
            self.clients.ask(pod, "PUT", f"/_node/_local/_nodes/{name}")
            self.limits.add(Limit.EDITED_MEMBERS)

    def remove_member(self, number: str, other: str) -> None:
        """Deletes a member from a pod's ``_nodes``. The member can be the pod's own node."""
        pod, nodes = pod_of(number), self.cluster.nodes
        if self.cluster.is_running(pod) and pod_of(other) in nodes:
            self.clients.delete_member(pod, nodes[pod_of(other)].name)
            self.limits.add(Limit.EDITED_MEMBERS)

    def maintain(self, number: str, mode: str) -> None:
        """Sets a maintenance mode for a while, which neither a Job nor ``reopen`` may end."""
        cluster, pod = self.cluster, pod_of(number)
        if pod not in cluster.ready_pods or not cluster.templates[pod].starts_closed:
            return
        node, path = cluster.node(pod), "/_node/_local/_config/couchdb/maintenance_mode"
        self.clients.ask(pod, "PUT", path, mode)
        node.config.first_file = {}  # as couchdiscover/reopen/ini.py does
        for restarts in (False, True):
            if restarts:
                cluster.restart_container(pod)
            cluster.publish()
            for place in (pod, None):
                result = self.referee.command("run", place)
                self.referee.expect(node.maintenance == mode, "ends the user's mode", result)
        self.clients.ask(pod, "DELETE", path)
        node.start_closed()

    # --- the operator runs couchdiscover ---

    def run(self) -> Result:
        """Runs ``run`` in a Job."""
        self._note_peruser()
        return self.referee.run_job("run")

    def late(self) -> None:
        """Runs ``run`` in a Job that starts only after ``couch_peruser``'s start period."""
        self.cluster.network.skip(PERUSER_SECONDS)
        self.run()

    def exec(self, number: str) -> None:
        """Runs ``run`` with ``kubectl exec``."""
        if self.cluster.is_running(pod_of(number)):
            self.referee.command("run", pod_of(number))

    def kill(self, writes: str) -> None:
        """Runs ``run`` in a Job that is killed after this number of writes."""
        guard = run_and_kill(self.cluster, int(writes))
        self.cluster.intercept = None
        assert not guard.harmful, f"harmful write: a killed run\n{guard.harmful}"

    def check(self) -> Result:
        """Runs ``check`` in a Job."""
        return self.referee.run_job("check")

    def adopt(self) -> Result:
        """Runs ``adopt`` in a Job."""
        return self.referee.command("adopt")

    # --- the operator follows the messages ---

    def follow(self) -> bool:
        """Follows the first advice that it recognizes, and returns whether there was any.

        The operator reads the logs of the pods that are not Ready first, and then the last result.
        """
        return any(self._follow(said(result)) for result in self._latest_results())

    def _follow(self, text: str) -> bool:
        if self._change_settings(text):
            return True
        if "podManagementPolicy: Parallel" in text or "without the postStart hook" in text:
            self._create_again(text)
        elif match := re.search(
            r"(?:such pods:|answer:|writes of) (.*?)\. .*delete their doc", text
        ):
            with self._without_hook(is_advised="remove the postStart hook" in text):
                self._delete_members(re.findall(r"\w+@[\w.-]+", match[1]))
        elif created := self._created_after_restore(text):
            for database in created:
                self.clients.delete(self.cluster.ready_pods[0], database)
        elif "or begin again" in text:
            self.referee.command("run --start-alone")
        elif "`couchdiscover adopt`" in text:
            answer = said(self.adopt())
            if not self._change_settings(answer):
                self._follow_cookie_advice(answer)
        elif match := re.search(r"Scale back to (\d)\b", text):
            self._apply(replicas=int(match[1]))
        else:
            return self._follow_cookie_advice(text)
        return True

    def _change_settings(self, text: str) -> bool:
        """Makes the template changes that a message advises. Returns whether there were any."""
        changes = dict[str, int]()
        for words, settings in SETTINGS_BY_ADVICE.items():
            changes |= settings if words in text else {}
        if not changes:
            return False
        self._apply(replace(self.cluster.template, **changes))
        named = re.findall(r"couchdb-(\d)\b", text) if "elete these pods" in text else []
        for number in sorted({*named, *(pod[-1] for pod in self.cluster.unready_pods)}):
            self.delete(number)
        return True

    def _created_after_restore(self, text: str) -> list[str]:
        """Returns the incomplete databases that a message says to delete."""
        match = re.search(r"missing from all volumes: (.*?)\. .*newer than the restore", text)
        if not match or Limit.BEFORE_ADOPT not in self.limits or not self.cluster.ready_pods:
            return []
        return re.findall(r"[\w-]+", match[1])

    def _delete_members(self, names: list[str]) -> None:
        for pod in filter(self.cluster.is_running, self.cluster.pods):
            for name in names:
                self.clients.delete_member(pod, name)

    def _follow_cookie_advice(self, text: str) -> bool:
        """Restarts all pods if a message advises it and their cookies differ
        (``Limit.NEW_COOKIE``)."""
        cookies = {node.cookie for node in map(self.cluster.node, self.cluster.existing)}
        if "restart all pods at once" not in text or len(cookies) < 2:
            return False
        self.delete("all")
        return True

    def _create_again(self, text: str) -> None:
        if "podManagementPolicy: Parallel" in text:
            self.parallel()
        with self._without_hook(is_advised="without the postStart hook" in text):
            self.wait()
            if "postStart" in text and "Stop all clients" not in text:
                for pod in self.cluster.ready_pods:
                    self.clients.ask(pod, "PUT", "/a")
            if "`couchdiscover adopt`" in text:
                self.adopt()

    @contextmanager
    def _without_hook(self, *, is_advised: bool) -> Iterator[None]:
        """If advised, runs the block with pods that lack the postStart hook, then restores the
        hook."""
        template = self.cluster.template
        if is_advised:
            self._apply(replace(template, init=0))
            for pod in self.cluster.unready_pods:
                self.cluster.remove(pod)
            self.wait()
        yield
        self._apply(template)

    def repair(self) -> None:
        """Applies a correct manifest, and checks that the advice then leads to a healthy
        cluster."""
        template = self.cluster.template
        names = "init", "hook", "closed", "peruser", "password"
        kept = {name: getattr(template, name) for name in names}
        self._apply(Template(**kept), self._most_replicas)
        for pod in self.cluster.unready_pods:  # Kubernetes does not replace these
            self.cluster.remove(pod)
        self.settle()

    def settle(self) -> None:
        """Follows the messages until ``run`` succeeds and all pods are Ready.

        ``check`` must then succeed as well. If the advice does not get there, the history fails,
        unless ``NEEDS_A_PERSON`` excuses the problem.
        """
        for _ in range(ADVICE_ROUNDS):
            self.wait()
            result = self.run()
            if result.code == 0 and self.cluster.ready_pods == self.cluster.pods:
                self.referee.expect(self.check().code == 0, "check disagrees", result)
                self.referee.judge_new_users(result)
                self.referee.judge_writes(result)
                self.is_repaired = True
                return
            if not self.follow() and "Run the command again" not in said(result):
                break
        self.referee.expect(self._needs_a_person(), f"stuck ({result.reason})", result)

    def _needs_a_person(self) -> bool:
        """Whether one of the latest results reports a problem that a triggered limit excuses."""
        reasons = {result.reason for result in self._latest_results() if result.reason}
        return any(NEEDS_A_PERSON.get(reason, set()) & self.limits for reason in reasons)

    def _latest_results(self) -> list[Result]:
        """Returns the last result of each pod that is not Ready, and then the last result
        overall."""
        logs, last = self.referee.logs, self.referee.last
        failed = [logs[pod] for pod in self.cluster.unready_pods if pod in logs]
        return [*failed, last] if last else failed
