"""Guards against a size that Kubernetes accepts or returns, but that we read as another."""

import pytest

from couchdiscover.errors import InvalidConfig
from couchdiscover.kube.storage_objects import bytes_of


@pytest.mark.parametrize(
    ("text", "size"),
    [
        *(("10Gi", 10 * 2**30), ("500M", 500 * 10**6), ("1k", 1000), (".5Ki", 512), ("7", 7)),
        *(("2e9", 2 * 10**9), ("2E+9", 2 * 10**9), ("2E", 2 * 10**18), ("1Ei", 2**60)),
        *(("1288490188800m", 1288490189), ("1.2Gi", 1288490189)),
    ],
)
def test_a_quantity_is_converted_to_bytes(text, size):
    assert bytes_of(text) == size


@pytest.mark.parametrize("text", ["", "Gi", "10GB", "10 Gi", "-1Gi", "1e999999999"])
def test_an_unreadable_quantity_is_not_zero(text):
    with pytest.raises(InvalidConfig, match="Invalid size"):
        bytes_of(text)
