#!/usr/bin/env bash
# Builds all images without a registry, as archives in $WORK/images. The two images of couchdiscover come from the
# Containerfile. Only its base images are replaced: by Debian from packages, and by a stand-in for CouchDB's image.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
export BUILDAH_ISOLATION=chroot # needs no network of its own and no cgroups
mkdir "$WORK/images"

buildah() { command buildah --root "$WORK/storage" --runroot "$WORK/storage-run" --storage-driver overlay "$@"; }
begin() { # starts an image from another one, and sets $root to its files
    container=$(buildah from --pull-never "$1")
    root=$(buildah mount "$container")
}
finish() { # finishes it as localhost/$1:e2e, with the options of `buildah config`
    buildah config "${@:2}" "$container"
    buildah commit --quiet --rm "$container" "localhost/$1:e2e" >/dev/null
}
save() { buildah push --quiet "localhost/$1:e2e" "docker-archive:$WORK/images/$1.tar:localhost/$1:e2e"; }

pause_image() { # for the pods' sandboxes and for CoreDNS
    begin scratch
    install -D /bin/busybox "$root/bin/busybox"
    chroot "$root" /bin/busybox --install -s /bin
    install "$(command -v coredns)" "$root/bin/"
    finish pause --env PATH=/bin --user 65535 --cmd "sh -c 'trap exit TERM INT; sleep 999999 & wait'"
    save pause
}

debian_image() {
    mmdebstrap --quiet --variant=apt --include=tini,ca-certificates trixie "$WORK/debian.tar"
    begin scratch
    tar -xf "$WORK/debian.tar" -C "$root" --exclude='./dev/*' --exclude=./usr/share/{doc,locale,man}/\*
    finish debian --env PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
}

couchdb_image() { # couchdb_image NAME FOLDER: has the paths, the user, the ports and the command of the official image
    begin localhost/debian:e2e
    local home=$root/opt/couchdb release=$2
    cp -a "$release/." "$home"
    find "$release/.." -maxdepth 1 -name '*.so*' -exec cp -a -t "$root/opt" {} + # conda's programs look for them there
    install /usr/bin/curl "$root/usr/bin/" # the official image has it, and our pages rely on that
    # curl and a release that was built from source need libraries of this machine, such as libicu for views.
    { find "$release" /usr/bin/curl -type f \( -name '*.so' -o -perm -u+x \) -exec ldd {} + 2>/dev/null || true; } |
        awk '$2 == "=>" && $3 ~ "^(/usr)?/lib" { print $3 }' | sort -u | while read -r library; do
        [[ -e $root$library ]] || install -D "$library" "$root$library"
    done
    mkdir -p "$home"/{data,etc/default.d,etc/local.d}
    printf '[chttpd]\nbind_address = any\n' >"$home/etc/default.d/10-listen.ini"
    sed -i -E '/^#|^-name |inet_dist_|^-setcookie/d' "$home/etc/vm.args" # the entrypoint takes a comment's name for real
    # All pods share a few cores, so a waiting scheduler must not spin.
    printf '%s\n' '' '-kernel inet_dist_listen_'{min,max}' 9100' '+sbwt'{,dcpu,dio}' none' "${E2E_VM_ARGS:-}" >>"$home/etc/vm.args"
    echo 'couchdb:x:5984:5984::/opt/couchdb:/bin/bash' >>"$root/etc/passwd"
    echo 'couchdb:x:5984:' >>"$root/etc/group"
    chown -R 5984:5984 "$home"
    chmod -R u=rwX,go=rX "$home/etc"
    chmod 755 "$home"
    chmod 777 "$home"/{data,etc/local.d} # other users can write here, and nowhere else
    install "$here/entrypoint.sh" "$root/usr/local/bin/docker-entrypoint.sh"
    ln -s usr/local/bin/docker-entrypoint.sh "$root/"
    finish "$1" --entrypoint '["tini", "--", "/docker-entrypoint.sh"]' --cmd /opt/couchdb/bin/couchdb
    save "$1"
}

build() { # builds the stage $1 of the Containerfile in the current folder as localhost/$2:e2e
    buildah build --layers --pull-never --network host --file Containerfile --target "$1" --tag "localhost/$2:e2e" \
        --build-arg DEBIAN=localhost/debian:e2e --build-arg COUCHDB=localhost/couchdb:e2e \
        --volume "$WORK/pip.conf:/etc/pip.conf:ro" \
        --volume "${SSL_CERT_FILE:-/etc/ssl/certs/ca-certificates.crt}:/etc/pip.crt:ro" \
        . >"$WORK/build-$2.log" 2>&1 || { tail -n 30 "$WORK/build-$2.log"; return 1; }
    save "$2"
}

printf '[global]\ncert = /etc/pip.crt\n' >"$WORK/pip.conf" # pip in the build trusts what this machine trusts
pause_image
debian_image
{
    build couchdiscover couchdiscover
    [[ -z ${E2E_RELEASED:-} ]] || (cd "$E2E_RELEASED" && build couchdiscover released)
} &
couchdb_image couchdb "$RELEASE"
[[ -z ${E2E_RELEASED_COUCHDB_HOME:-} ]] || couchdb_image couchdb-released "$E2E_RELEASED_COUCHDB_HOME"
build couchdb couchdb-couchdiscover
wait $!
[[ -z ${E2E_DIST:-} ]] || install -D -m 644 -t "$E2E_DIST/images" "$WORK"/images/*couchdiscover.tar
