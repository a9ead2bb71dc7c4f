"""Runs real CouchDB nodes on this machine, each as a process with its own loopback address.

Erlang nodes normally find each other through DNS and EPMD, a daemon that maps node names to ports.
Neither suits the sandbox: the pods' host names do not exist in DNS, and EPMD would outlive the
sandbox. So Erlang reads the host names from a file, and every node listens for its peers on the
same port of its own address, which makes EPMD unnecessary (``-erl_epmd_port``, Erlang/OTP 23.1 and
later).
"""

import contextlib
import os
import shutil
import signal
import ssl
import subprocess
import time
from collections.abc import Mapping, Sequence
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from ipaddress import IPv6Address
from pathlib import Path

from couchdiscover_sandbox.couchdb.config import STARTS_CLOSED, Sections
from couchdiscover_sandbox.couchdb.member import NO_NAME
from couchdiscover_sandbox.errors import SandboxError
from couchdiscover_sandbox.loopback import Addresses, is_free

START_SECONDS = 60.0
STOP_SECONDS = 10.0
LOG_LINES = 20
"""How many lines of its log to show if a node does not start."""

_GUARD = 'read -r _ || kill -KILL "-$1"'
"""A shell script that prevents a node from outliving this process, even after a SIGKILL.

The script waits for the end of its standard input, a pipe that closes when this process ends for
any reason, and then kills the node's process group.
"""


class NodeStartError(SandboxError):
    """A real node did not start. The message ends with the last lines of its log."""


class NoReleaseError(SandboxError):
    """A folder contains no CouchDB release."""


def program(home: Path) -> Path:
    """Returns the program that starts CouchDB in a release. Raises NoReleaseError."""
    path = home / "bin" / "couchdb"
    if not path.is_file():
        raise NoReleaseError(
            f"No CouchDB release in {home}: bin/couchdb is missing. Set COUCHDB_HOME to the folder "
            "that contains bin/ and etc/, such as /opt/couchdb."
        )
    return path


class RealNetwork:
    """What real nodes share: the default release (``home``), a folder, the host names, and the port
    on which Erlang nodes connect to each other.

    Raises NoReleaseError.
    """

    def __init__(self, home: Path, folder: Path, addresses: Addresses) -> None:
        self.home = home
        program(home)
        self.folder = folder
        self.hosts: dict[str, str] = {}
        """The addresses of all present and future nodes, by host name."""
        self._addresses = addresses
        self.port = addresses.port(addresses.host())
        """The port of the Erlang distribution, the same at each node's address."""
        self.inetrc = folder / "erl_inetrc"

    def add_hosts(self, names: Sequence[str]) -> None:
        """Assigns addresses to host names, and writes them to the file that nodes read at their
        start."""
        self.hosts |= {name: self._addresses.host() for name in names if name not in self.hosts}
        lines = ["{lookup, [file]}."]
        for host, address in self.hosts.items():
            lines.append(f'{{host, {_tuple(address)}, ["{host}"]}}.')
        self.inetrc.write_text("\n".join(lines) + "\n")


class RealNode:
    """A real CouchDB process, which is started, stopped and wiped like the simulated ``Node``.

    Its configuration consists of the release's defaults, the settings in ``ini``, and any files in
    ``default.d`` and ``local.d`` below its ``folder``.

    * ``name`` is the Erlang node name. With ``NO_NAME``, the node starts without one.
    * ``home`` selects another release than the network's.
    * ``certificate``, a PEM file with the key and the chain, makes the node serve https at
      ``port``.
    * ``arguments`` are additional lines for vm.args.

    Raises NoReleaseError.
    """

    schedulers = 2
    """How many processors a node uses."""

    def __init__(
        self,
        network: RealNetwork,
        *,
        name: str,
        address: str,
        port: int,
        cookie: str = "sandbox-cookie",
        home: Path | None = None,
        certificate: Path | None = None,
        arguments: Sequence[str] = (),
        ini: Sections,
    ) -> None:
        self.network = network
        self.home = home or network.home
        program(self.home)
        self.name = name
        self.host = name.partition("@")[2]
        self.address = address
        self.port = port
        self.folder = network.folder / (address if name == NO_NAME else self.host)
        self.data = self.folder / "data"
        self.log = self.folder / "couchdb.log"
        self._cookie = cookie
        self._arguments = tuple(arguments)
        self._certificate = certificate
        self._process: subprocess.Popen[bytes] | None = None
        self._guard: subprocess.Popen[bytes] | None = None
        self._ini = ini
        shutil.rmtree(self.folder, ignore_errors=True)  # of a deleted pod with this name
        self.data.mkdir(parents=True)
        self._write_fixed_files()
        self._reset_config()

    # --- start and stop ---

    @property
    def running(self) -> bool:
        """Whether the process is running."""
        return self._process is not None and self._process.poll() is None

    @property
    def pid(self) -> int | None:
        """The id of the process, None if it was not started."""
        return self._process.pid if self._process else None

    def start(self, *, wait: bool = True) -> None:
        """Starts the process and, with ``wait``, waits until it is usable.

        Raises NodeStartError, and OSError if its address is in use.
        """
        if self.running:
            return
        for port in (self.port, self.network.port):
            if not is_free(self.address, port):
                raise OSError(f"{self.address}:{port} is already in use")
        environment = {
            "PATH": os.environ.get("PATH", os.defpath),
            "LANG": os.environ.get("LANG", "C.UTF-8"),
            "HOME": str(self.folder),
            "COUCHDB_ARGS_FILE": str(self.folder / "vm.args"),
            "COUCHDB_INI_FILES": " ".join(str(path) for path in self._ini_files()),
            "ERL_INETRC": str(self.network.inetrc),
            # A starting node contacts EPMD first. This port keeps it away from the machine's EPMD.
            "ERL_EPMD_PORT": str(self.network.port),
            "ERL_CRASH_DUMP_SECONDS": "0",
        }
        with (self.folder / "console.log").open("ab") as console:
            self._process = subprocess.Popen(  # noqa: S603
                [program(self.home)],
                env=environment,
                cwd=self.folder,
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
                start_new_session=True,
            )
        self._guard = subprocess.Popen(  # noqa: S603
            ["/bin/sh", "-c", _GUARD, "guard", str(self._process.pid)],
            stdin=subprocess.PIPE,
            start_new_session=True,
        )
        if wait:
            self.wait()

    def wait(self, seconds: float = START_SECONDS) -> None:
        """Waits until a started node responds and its administrator can log in.

        Raises NodeStartError if the process ends, or if ``seconds`` pass, in which case it is
        killed.
        """
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline and self.running:
            connection = self._connection()
            with contextlib.suppress(OSError, HTTPException), contextlib.closing(connection):
                connection.request("GET", "/_up")
                connection.getresponse()
                if self._has_hashed_passwords():
                    return
            time.sleep(0.05)
        self.stop(kill=True)
        log = "\n".join(self.read_log().splitlines()[-LOG_LINES:])
        raise NodeStartError(
            f"CouchDB node {self.name} from {self.home} did not start. "
            + (f"The end of its log:\n{log}" if log else "Its log is empty.")
        )

    def send_signal(self, number: int) -> None:
        """Sends a signal to the running node, for example SIGSTOP to freeze it."""
        if self._process is not None:
            os.killpg(self._process.pid, number)

    def stop(self, *, kill: bool = False) -> None:
        """Ends the process with SIGTERM, and with SIGKILL if it still runs after ``STOP_SECONDS``.

        With ``kill``, sends SIGKILL at once.
        """
        process, guard = self._process, self._guard
        self._process = self._guard = None
        if process is not None:
            self._end(process, signal.SIGKILL if kill else signal.SIGTERM)
        if guard is not None:
            guard.kill()
            guard.wait()
            if guard.stdin is not None:
                guard.stdin.close()

    @staticmethod
    def _end(process: subprocess.Popen[bytes], first: signal.Signals) -> None:
        for number in (first, signal.SIGKILL):
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, number)
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(STOP_SECONDS)
        process.wait()

    def rotate(self, ini: Sections, cookie: str) -> None:
        """Changes the ini files and the cookie. This takes effect when the container restarts."""
        self._ini, self._cookie = ini, cookie
        self._write_fixed_files()

    def upgrade(self, home: Path) -> None:
        """Switches to another release. Keeps the data and resets the configuration.

        Raises RuntimeError if the node is running, and NoReleaseError.
        """
        if self.running:
            raise RuntimeError(f"{self.name} is running")
        program(home)
        self.home = home
        self._write_fixed_files()
        self._reset_config()

    def wipe(self, *, data: bool = True, config: bool = True) -> None:
        """Deletes the data and resets the configuration. Restarts the node if it was running."""
        was_running = self.running
        self.stop()
        if data:
            shutil.rmtree(self.data)
            self.data.mkdir()
        if config:
            self._reset_config()
        if was_running:
            self.start()

    def start_closed(self) -> None:
        """Makes each further start read the ini file ``STARTS_CLOSED``."""
        (self.folder / "default.d").mkdir(exist_ok=True)
        (self.folder / "default.d" / "starts-closed.ini").write_text(_ini(STARTS_CLOSED))

    def take_volume(self, folder: Path) -> Path:
        """Moves the data of a stopped node to a new folder, so that the node is empty."""
        self.data.rename(folder)
        self.data.mkdir()
        return folder

    def put_volume(self, folder: Path) -> None:
        """Replaces the data of a stopped node by that in a folder, and deletes the folder."""
        shutil.rmtree(self.data)
        folder.rename(self.data)

    def read_log(self) -> str:
        """Returns the output and the log of the node."""
        paths = [path for path in (self.folder / "console.log", self.log) if path.exists()]
        return "".join(path.read_text(errors="replace") for path in paths)

    def _connection(self) -> HTTPConnection:
        if self._certificate is None:
            return HTTPConnection(self.address, self.port, timeout=1)
        # No password is sent, so the certificate need not be verified.
        unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        unverified.check_hostname, unverified.verify_mode = False, ssl.CERT_NONE
        return HTTPSConnection(self.address, self.port, timeout=1, context=unverified)

    # --- files ---

    def _ini_files(self) -> list[Path]:
        # CouchDB writes changes to the last file. It splits the list at spaces, which the path of a
        # user's cache may contain. So the first path is relative: bin/couchdb changes to its home.
        return [
            Path("etc/default.ini"),
            self.folder / "node.ini",
            *sorted(self.folder.glob("default.d/*.ini")),
            self.folder / "local.ini",
            *sorted(self.folder.glob("local.d/*.ini")),
        ]

    def _write_fixed_files(self) -> None:
        fixed = {
            "couchdb": {
                "database_dir": str(self.data),
                "view_index_dir": str(self.data),
                "uri_file": str(self.folder / "couchdb.uri"),
            },
            "chttpd": {"bind_address": self.address, "port": str(self.port)},
            "fabric": {"serialize_worker_startup": "false"},  # as in our chart
            "log": {"writer": "file", "file": str(self.log), "level": "notice"},
            "smoosh": {"state_dir": str(self.data)},
        }
        if self._certificate is not None:
            fixed["chttpd"]["port"] = "0"  # any free port, since only https is used
            fixed["ssl"] = {
                "enable": "true",
                "port": str(self.port),
                "cert_file": str(self._certificate),
                "key_file": str(self._certificate),
            }
        (self.folder / "node.ini").write_text(_ini(fixed))
        arguments = [
            *self._release_arguments(),
            *([] if self.name == NO_NAME else [f"-name {self.name}"]),
            f"-setcookie {self._cookie}",
            "-start_epmd false",
            f"-erl_epmd_port {self.network.port}",
            f"-kernel inet_dist_use_interface {_tuple(self.address)}",
            f"+S {self.schedulers}:{self.schedulers}",
            # Several nodes share a machine, so a waiting scheduler must not spin.
            "+sbwt none",
            "+sbwtdcpu none",
            "+sbwtdio none",
            *(["-proto_dist inet6_tcp"] if ":" in self.address else []),
            *self._arguments,
        ]
        (self.folder / "vm.args").write_text("\n".join(arguments) + "\n")

    def _release_arguments(self) -> list[str]:
        """Returns the lines of the release's vm.args, except those that this class sets itself."""
        replaced = ("-name", "-sname", "-setcookie", "-kernel inet_dist_use_interface")
        path = self.home / "etc" / "vm.args"
        if not path.is_file():
            raise NoReleaseError(f"No CouchDB release in {self.home}: etc/vm.args is missing.")
        lines = path.read_text().splitlines()
        return [line for line in lines if line.strip() and not line.startswith(("#", *replaced))]

    def _has_hashed_passwords(self) -> bool:
        """Whether CouchDB has replaced the administrators' passwords in its configuration by
        hashes. Until then, it refuses every login."""
        if self._ini_files()[-1].parent != self.folder:  # that file can be read-only
            return "config: [admins]" in self.read_log()
        lines = (self.folder / "local.ini").read_text().splitlines()
        admins = {f"{user} = {password}" for user, password in self._ini["admins"].items()}
        return not any(line in admins and " = -" not in line for line in lines)

    def _reset_config(self) -> None:
        path = self.folder / "local.ini"
        path.write_text(_ini(self._ini))
        path.chmod(0o600)


def _ini(sections: Mapping[str, Mapping[str, str]]) -> str:
    lines: list[str] = []
    for section, values in sections.items():
        lines.append(f"[{section}]")
        lines += [f"{key} = {value}" for key, value in values.items()]
    return "\n".join(lines) + "\n"


def _tuple(address: str) -> str:
    """Returns an address as an Erlang tuple: ``{127,0,0,1}``, or eight numbers for IPv6."""
    if ":" not in address:
        return "{" + address.replace(".", ",") + "}"
    packed = IPv6Address(address).packed
    numbers = [int.from_bytes(packed[i : i + 2], "big") for i in range(0, 16, 2)]
    return "{" + ",".join(str(number) for number in numbers) + "}"
