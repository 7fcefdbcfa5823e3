#!/usr/bin/env bash
# Lints the Python and shell files that unlinted-scripts.txt does not exempt, and type-checks those that are not tests.
# Run by `make check`.
# shellcheck source=.ci/environment.sh
source "$(dirname "${BASH_SOURCE[0]}")/environment.sh"

"$scripts/install-tools.sh" python
"$scripts/setup.sh" shellcheck

# Prints the files of the project that are not exempt. A source archive has no Git index to list them.
list_files() {
  find . \( -name .git -o -name target -o -name node_modules -o -name dist -o -name '*-out' -o -name .venv \) -prune \
    -o -type f -printf '%P\n' | grep -vxFf "$scripts/unlinted-scripts.txt" | sort
}

is_shell() {
  [[ $1 == *.sh ]] || { [[ ${1##*/} != *.* ]] && head -n 1 "$1" | grep -qaE '^#!.*[/ ](ba)?sh$'; }
}

# Tests need no type annotations. The programs in chaos-tests/ that write or drive something are not tests.
is_test() {
  case $1 in
    chaos-tests/chart/* | chaos-tests/corpus-generator/* | chaos-tests/fixtures/* | chaos-tests/support/*) return 1 ;;
    chaos-tests/* | */tests/*) return 0 ;;
    *) return 1 ;;
  esac
}

# The exempt modules have no annotations, so a new file must be able to call them.
check_types() {
  MYPYPATH=chaos-tests/support:chaos-tests/corpus-generator "$tools/python/bin/mypy" --strict --allow-untyped-calls \
    --follow-imports=silent --no-error-summary --cache-dir "$tools/python/mypy-cache" "$1"
}

status=0
mapfile -t files < <(list_files)
for file in "${files[@]}"; do
  if [[ $file == *.py ]]; then
    "$tools/python/bin/ruff" check --no-cache --quiet "$file" || status=1
    is_test "$file" || check_types "$file" || status=1
  elif is_shell "$file"; then
    shellcheck --external-sources "$file" || status=1
  fi
done
exit "$status"
