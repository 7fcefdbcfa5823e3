#!/usr/bin/env bash
# Checks formatting, lints, types and rustdoc, or fixes what can be fixed automatically. Run by `make check` and `make fix`.
#
# Usage: check.sh format|lints|docs|console|python|scripts|fix...
source "$(dirname "${BASH_SOURCE[0]}")/environment.sh"

console_dev=crates/service/vatra-console/console-dev
console_bin=$tools/console/node_modules/.bin
console_sources=(../console/js tests types.d.ts client.ts)
python_bin=$tools/python/bin

# Runs clippy on every target. `--all-targets` omits those with `test = false` and overrides `--test`, so they take
# a second run.
clippy() {
  "${cargo[@]}" clippy --locked --all-targets "$@"
  "${cargo[@]}" clippy --locked --test lab --test scenarios --test sim "$@"
}

# Formats all Python code, except the file that generate_types.py writes.
format_python() {
  "$python_bin/ruff" format --no-cache --exclude types.py "$@" chaos-tests clients/python deploy "$console_dev"
}

check_format() {
  "${cargo[@]}" fmt --all --check
}

check_lints() {
  clippy -- -D warnings
}

check_docs() {
  RUSTDOCFLAGS="-D warnings" "${cargo[@]}" doc --locked --no-deps --lib --bins --examples
}

check_console() (
  "$scripts/install-tools.sh" console

  cd "$console_dev"
  "$console_bin/biome" check --error-on-warnings "${console_sources[@]}"
  "$console_bin/openapi-typescript" ../../vatra-api/openapi.json -o openapi.d.ts
  "$console_bin/tsc"
  node --test --test-reporter=dot tests/*.test.js
  python3 -B messages.py
)

check_python() (
  "$scripts/install-tools.sh" python

  format_python --check
  python3 clients/python/generate_types.py --check
  (cd clients/python && "$python_bin/mypy" --cache-dir "$tools/python/mypy-cache")
  PYTHONPATH=clients/python/src python3 -B -m unittest discover --quiet --start-directory clients/python/tests

  installed=$(mktemp -d)
  trap 'rm -rf "$installed"' EXIT
  "$python_bin/pip" install --quiet --disable-pip-version-check --no-build-isolation --no-index \
    --target "$installed" ./clients/python
  cd "$installed"
  test -f vatra/py.typed
  python3 -c 'from vatra import Site'
)

check_scripts() {
  "$scripts/lint-scripts.sh"
}

fix() {
  "$scripts/install-tools.sh" console python

  clippy --fix --allow-dirty --allow-staged
  "${cargo[@]}" fmt --all
  (cd "$console_dev" && "$console_bin/biome" check --write "${console_sources[@]}")
  format_python
}

for step in "$@"; do
  if [ "$step" = fix ]; then
    fix
  else
    "check_$step"
  fi
done
