"""The programs of a throw-away cluster, from conda-forge. They need no library but the system's.

``sandbox/couchdiscover_sandbox/release.py`` says how to update such a list.
"""

from couchdiscover_sandbox.conda import Package, PackageSet

KUBECTL = Package(
    "linux-64/kubernetes-client-1.34.3-h6950dcc_0.conda",
    26_335_888,
    "1d64241b9bc5bd6513094543b98e19ce80918b9df392cee6e001aebaafadcc8e",
)

HELM = PackageSet(
    "Helm",
    "4.2.0",
    (
        Package(
            "linux-64/kubernetes-helm-4.2.0-h519d9b9_0.conda",
            14_583_884,
            "3ffe57d53a8e727ac8c896efad0c2cd334bda2aa9d79332a0b63beccbbff693b",
        ),
    ),
)

HELM_3 = PackageSet(
    "Helm",
    "3.19.0",
    (
        Package(
            "linux-64/kubernetes-helm-3.19.0-h519d9b9_0.conda",
            13_138_650,
            "fe3c66055645592d83f85603ad03392cb1df5fa205786f6b3dd5e8548009a899",
        ),
    ),
)

KIND = PackageSet(
    "kind",
    "0.31.0",
    (
        KUBECTL,
        Package(
            "linux-64/kubernetes-kind-0.31.0-ha770c72_0.conda",
            3_794_130,
            "141b8dc353e84caa5e2d5bcf7ab82f72b984c0f2cd71cb7ba153376843b9a914",
        ),
    ),
)

KUBERNETES = PackageSet(
    "Kubernetes",
    "1.34.3",
    (
        KUBECTL,
        Package(
            "linux-64/kubernetes-server-1.34.3-h6950dcc_0.conda",
            62_080_794,
            "631a0431adb3dde7c9599b4dc0f8b8b2c53d2c7bb3b1dc558f66adef0024c907",
        ),
        Package(
            "linux-64/kubernetes-node-1.34.3-h6950dcc_0.conda",
            41_702_021,
            "d1f62e267993e810823d9feecd9937b0295115d285a703e345630a9df4131c16",
        ),
        Package(
            "linux-64/etcd-3.4.16-ha8f183a_0.tar.bz2",
            23_939_076,
            "0ecaf7feef2caa0eb0d9f7fb5054c40a54d269167020ec870f8697617361e8a4",
        ),
        Package(
            "linux-64/coredns-1.8.4-ha8f183a_0.tar.bz2",
            13_820_267,
            "c08a38880c25d4e5ac2be81f308530d3be55a25b7ee6cbeea67552a449273c7e",
        ),
    ),
)

ARGO_CD = PackageSet(
    "Argo CD",
    "3.4.3",
    (
        Package(
            "linux-64/argocd-cli-3.4.3-ha770c72_0.conda",
            69_853_193,
            "168a21319ac98dd1275f133484d08936e771acf57e2de4f2eea80fae611d4fe4",
        ),
        Package(
            "linux-64/redis-server-8.8.0-h9a70dda_0.conda",
            11_470_147,
            "5b3e688329464e616cb933e24486ddb267390a742d37a4a72be98ddf586f51a7",
        ),
        Package(
            "linux-64/openssl-3.6.5-h781a0a9_0.conda",
            3_195_299,
            "9c1533f1cf784f0e250919c0c9762d0b0e6bc727a79290ffb7cea1ceca1d038c",
        ),
    ),
)
"""The package of the command line also has the controller and the servers."""
