#!/usr/bin/env bash
# Builds the binary release artefacts in dist/. Run by `make dist`.
#
#   vatra_VERSION_ARCH.deb   vatra and vatra-chaos, manual, manual pages, completions, systemd units and their service user
#   vatra_VERSION_ARCH.tar.gz  the same files, for /usr/local on other distributions
#   vatra-symbols_VERSION_ARCH.tar.gz  the symbols of both programs, for backtraces and profiles
#   vatra_VERSION.cdx.json   CycloneDX SBOM of the binaries
#   vatra-VERSION-*.whl      the Python client
#   SHA256SUMS               checksums of these files
#
# The same commit and toolchain are intended to produce byte-identical files. All timestamps are therefore set to the
# commit time, and the binary contains no paths from the build host.
source "$(dirname "${BASH_SOURCE[0]}")/../.ci/environment.sh"
umask 022
export LC_ALL=C

# In a source tarball, file modification times equal the commit time.
if [ -z "${SOURCE_DATE_EPOCH:-}" ]; then
  SOURCE_DATE_EPOCH=$(if [ -e .git ]; then git log -1 --format=%ct; else stat -c %Y Cargo.lock; fi)
fi
export SOURCE_DATE_EPOCH
# The caller's compiler flags would change the binaries.
unset RUSTFLAGS
# Multi-threaded compression output depends on the number of threads.
export DPKG_DEB_THREADS_MAX=1

# Writes a reproducible, compressed archive of a directory in $tree to standard output. The arguments are those of tar.
archive() {
  tar --create --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" --directory "$tree" "$@" |
    gzip -9n
}

tree=$(mktemp -d)
trap 'rm -rf "$tree"' EXIT
chmod 755 "$tree"
share=$tree/usr/share
make --no-print-directory install install-chaos PREFIX=/usr DESTDIR="$tree"

# 0.1.0+15f4bbd becomes 0.1.0+20261220.0752.15f4bbd: apt then prefers the package built from the later commit.
build=$("$tree/usr/bin/vatra" --version | cut -d ' ' -f 2)
version=${build/+/+$(date -u -d "@$SOURCE_DATE_EPOCH" +%Y%m%d.%H%M).}
architecture=$(dpkg --print-architecture)

mkdir "$share/doc/vatra/examples"
gzip -9nc CHANGELOG.md > "$share/doc/vatra/changelog.gz"
install -m 644 deploy/nftables.conf deploy/haproxy.cfg deploy/vatra.rules.yml deploy/grafana.json "$share/doc/vatra/examples/"
cp -r --no-preserve=mode deploy/chart deploy/compose.node.yaml "$share/doc/vatra/examples/"
{
  cat LICENSE LICENSE-MIT LICENSE-APACHE
  printf '\n%s\n\n' "The binaries include the following third-party software, each under its own licence:"
  python3 deploy/sbom.py licences
  printf '\n%s\n\n' "They also include some of the following data:"
  cat crates/service/vatra-formats/data/{NOTICE.md,kev/LICENSE,misp/LICENSE}
} > "$share/doc/vatra/LICENSES"

rm -rf dist
mkdir dist

# Rust's backtraces, gdb and perf look for the symbols of a program under its build ID, in /usr/lib/debug.
for program in "$tree"/usr/bin/*; do
  if [[ $(readelf --sections "$program") != *.symtab* ]]; then
    echo "${program##*/} has no symbols; check \`strip\` in Cargo's release profile" >&2
    exit 1
  fi

  id=$(readelf --notes "$program" | sed -n 's/.*Build ID: //p')
  symbols=$tree/debug/.build-id/${id:0:2}/${id:2}.debug

  mkdir -p "$(dirname "$symbols")"
  objcopy --only-keep-debug "$program" "$symbols"
  chmod 644 "$symbols"
  strip "$program"
done
archive debug > "dist/vatra-symbols_${version}_$architecture.tar.gz"
rm -r "$tree/debug"

cp -a "$tree/usr" "$tree/local"
sed -i 's|\([=:]\)/usr/|\1/usr/local/|' "$tree"/local/lib/systemd/system/*
archive --transform "s|^local|vatra-$version|" local > "dist/vatra_${version}_$architecture.tar.gz"
rm -r "$tree/local"

# Adapt file locations and formats to Debian conventions.
gzip -9n "$share"/man/man1/*.1
mv "$share/zsh/site-functions" "$share/zsh/vendor-completions"

# Debian Policy, section 12.5: the copyright file refers to common licences instead of repeating them.
gzip -9n "$share/doc/vatra/LICENSES"
cat deploy/debian/copyright LICENSE-MIT > "$share/doc/vatra/copyright"

mkdir "$tree/DEBIAN"
install -m 755 deploy/debian/postinst deploy/debian/prerm deploy/debian/postrm "$tree/DEBIAN/"
(cd "$tree" && find usr -type f -print0 | sort -z | xargs -0 md5sum > DEBIAN/md5sums)
glibc=$(objdump -T "$tree"/usr/bin/* | grep -o 'GLIBC_[0-9][0-9.]*' | sort -Vu | tail -n 1)
size=$(find "$tree/usr" -type f -printf '%s\n' | awk '{ bytes += $1 } END { print int(bytes / 1024) }')
sed -e "s/@VERSION@/$version/" -e "s/@ARCHITECTURE@/$architecture/" \
  -e "s/@GLIBC@/${glibc#GLIBC_}/" -e "s/@SIZE@/$size/" deploy/debian/control > "$tree/DEBIAN/control"

dpkg-deb --root-owner-group --build "$tree" "dist/vatra_${version}_$architecture.deb" >/dev/null
python3 deploy/sbom.py sbom "$build" > "dist/vatra_$version.cdx.json"

.ci/install-tools.sh python
"$tools/python/bin/pip" wheel --quiet --disable-pip-version-check --no-build-isolation --no-index --wheel-dir dist \
  ./clients/python

(cd dist && sha256sum -- * > SHA256SUMS && cat SHA256SUMS)
