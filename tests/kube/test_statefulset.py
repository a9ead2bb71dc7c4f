"""Guards against mistaking another container of the StatefulSet for CouchDB's."""

import pytest

from couchdiscover.errors import InvalidConfig
from couchdiscover.kube.objects import parse
from couchdiscover.kube.statefulset import StatefulSet
from couchdiscover_sandbox.image import runs_couchdb


@pytest.mark.parametrize("image", ["couchdb:3.5.2-nouveau", "apache/couchdb:3-nouveau@sha256:0f"])
def test_nouveau_is_not_couchdb(image):
    def find_container(*images):
        containers = [{"name": f"c{n}", "image": image} for n, image in enumerate(images)]
        statefulset = parse(
            {"spec": {"template": {"spec": {"containers": containers}}}}, StatefulSet
        )
        return statefulset.container(None).image

    assert not runs_couchdb(image)
    assert find_container(image, "couchdb:3.5.2") == "couchdb:3.5.2"
    assert find_container(image, "example.com/own:1") == "example.com/own:1"
    with pytest.raises(InvalidConfig, match="a search server"):
        find_container(image)
