#!/usr/bin/env bash
# Builds dist/vatra_VERSION_ARCH.image.tar for `docker load` and `podman load`. Run by `make image` after `make dist`.
# The image contains the packaged binary and its shared libraries, and no shell.
#
# The same package and the same installed libraries are intended to produce a byte-identical image.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
umask 022
export LC_ALL=C

package=$(echo dist/vatra_*.deb)
version=$(dpkg-deb -f "$package" Version)
architecture=$(dpkg-deb -f "$package" Architecture)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{package,image,root/etc,state/var/lib/vatra}

dpkg-deb -x "$package" "$work/package"
time=$(stat -c %Y "$work/package/usr/bin/vatra")
(cd "$work/package" && cp --parents usr/bin/vatra usr/share/doc/vatra/{copyright,LICENSES.gz} "$work/root")
ldd "$work/root/usr/bin/vatra" | grep -o '/[^ ]*' | xargs cp -L --parents -t "$work/root"
cp -L --parents -t "$work/root" /usr/share/doc/{libc6,libgcc-s1}/copyright
echo 'vatra:x:65532:65532::/var/lib/vatra:/' > "$work/root/etc/passwd"

# Runs tar with a fixed order and fixed timestamps; callers set the owner. The archive is independent of local file metadata.
pack() { tar --format=gnu --sort=name --mtime="@$time" --numeric-owner "$@"; }
pack -C "$work/root" --owner=0 --group=0 -cf "$work/image/layer.tar" .
pack -C "$work/state" --owner=65532 --group=65532 --mode=700 -rf "$work/image/layer.tar" var/lib/vatra

field() { sed -n "s/^$1 = \"\(.*\)\"/\1/p" Cargo.toml; }
cat > "$work/image/config.json" <<JSON
{
  "created": "$(date -u -d "@$time" +%FT%TZ)", "os": "linux", "architecture": "$architecture",
  "config": {
    "User": "65532",
    "WorkingDir": "/var/lib/vatra",
    "Volumes": {"/var/lib/vatra": {}},
    "ExposedPorts": {"4100/udp": {}, "4100/tcp": {}, "4443/tcp": {}},
    "Env": ["PATH=/usr/bin"],
    "Entrypoint": ["vatra"],
    "Cmd": ["node", "run", "--dir", "node"],
    "Healthcheck": {"Test": ["CMD", "vatra", "status", "--live", "--dir", "node"], "Interval": 10000000000},
    "StopSignal": "SIGTERM",
    "Labels": {
      "org.opencontainers.image.version": "$version",
      "org.opencontainers.image.source": "$(field repository)",
      "org.opencontainers.image.licenses": "$(field license)"
    }
  },
  "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum "$work/image/layer.tar" | cut -d ' ' -f 1)"]}
}
JSON
cat > "$work/image/manifest.json" <<JSON
[{"Config": "config.json", "RepoTags": ["vatra:latest", "vatra:${version//+/-}"], "Layers": ["layer.tar.gz"]}]
JSON

image=vatra_${version}_$architecture.image.tar
gzip -9n "$work/image/layer.tar"
pack -C "$work/image" --owner=0 --group=0 -cf "dist/$image" manifest.json config.json layer.tar.gz
(cd dist && sha256sum "$image" | tee -a SHA256SUMS)
